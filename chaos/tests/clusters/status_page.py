"""Opens the status page of a member in Chromium and does what a person would do.

Arguments: the browser, the page's address, the address of a proxy in front of it, the name of the first leader,
and two users with their passwords. Prints what the caller has to do next, and waits for a line when that is done. Ends with 0 if
the page has shown all of it without a reload.
"""

import re
import sys

from playwright.sync_api import expect, sync_playwright

chromium, url, proxy, first, user, password, reader, readers_password = sys.argv[1:]
expect.set_options(timeout=60_000)


def ask(text):
    print(text, flush=True)
    sys.stdin.readline()


def log_in(page, password, name=user):
    page.fill("#user", name)
    page.fill("#password", password)
    page.keyboard.press("Enter")


def open_dialog(page, button, consequence):
    """Presses a button with the keyboard. The dialog begins on Cancel."""
    expect(page.get_by_role("button", name=button)).to_be_visible()
    page.get_by_role("button", name=button).press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text(consequence)
    expect(page.get_by_role("button", name="Cancel")).to_be_focused()


def confirm(page):
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")


def done(page, button, consequence):
    open_dialog(page, button, consequence)
    confirm(page)
    expect(page.locator("#answer")).to_contain_text(button)
    expect(page.locator("#answer")).to_contain_text(": done.")


def other_browsers(browser):
    backgrounds = set()
    for scheme in ["dark", "light"]:
        phone = browser.new_page(viewport={"width": 320, "height": 640}, color_scheme=scheme)
        phone.goto(url)
        expect(phone.locator("tr.leader")).to_be_visible()
        assert phone.evaluate("document.documentElement.scrollWidth") <= 320, "it is wider than a phone"
        backgrounds.add(phone.evaluate("getComputedStyle(document.body).backgroundColor"))
        phone.close()
    assert len(backgrounds) == 2, backgrounds
    old = browser.new_page()
    old.add_init_script("delete AbortSignal.timeout")
    for page in [old, browser.new_page(java_script_enabled=False)]:
        page.goto(url)
        expect(page.locator("#summary")).to_contain_text("the browser cannot run this page")
        page.close()


def behind_proxy(browser):
    page = browser.new_page()
    for path, text in [
        ("removed/", "is the primary and takes writes"),
        ("removed", "is the primary and takes writes"),
        ("kept/", "it must remove its own part of the path"),
        ("only-page/", "The proxy must send all paths below /only-page/ to the member"),
        ("session/", "your session has ended"),
    ]:
        page.goto(proxy + path)
        expect(page.locator("body")).to_contain_text(text)
    page.close()


def on_call(browser):
    """What a person with the role read sees on a phone, on the page of a standby."""
    page = browser.new_page(viewport={"width": 360, "height": 640})
    page.goto(url)
    ask("block twelve updates")
    log_in(page, readers_password, reader)
    expect(page.locator("#activity")).to_contain_text(f"On {first}.")
    expect(page.locator("#activity h3").first).to_have_text("Holds the locks")
    expect(page.locator("#activity li").first).to_contain_text("alter table t add later")
    assert page.locator("#actions button").count() == 0, "this role changes nothing"
    ask("end those sessions")

    ask("let this standby lag")
    page.evaluate("scrollTo(0, 0)")
    expect(page.locator("#lags")).to_contain_text("MB behind")
    expect(page.locator("#lags")).to_be_in_viewport(ratio=1)
    page.locator("#waiting").get_by_role("link", name="A standby is lagging or down").click()
    expect(page.get_by_role("heading", name="A standby is lagging or down")).to_be_in_viewport()
    text = page.inner_text("body")
    assert "](" not in text and "`" not in text and "10.0.0.1" not in text, text
    ask("resume its replay")

    page.goto(url)
    page.locator("#member-rows").get_by_role("link", name=first).click()
    expect(page.locator("#here")).to_contain_text(f"This page comes from {first}")
    ask("damage the backup")
    expect(page.locator("#backup-rows")).to_contain_text("DAMAGED")
    ask("make the repository unreadable")
    page.close()


with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"])
    other_browsers(browser)
    behind_proxy(browser)
    on_call(browser)

    page = browser.new_page()
    errors, requests = [], []
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", lambda line: errors.append(line.text) if "Content Security" in line.text else None)
    page.on("request", lambda request: requests.append(request.url))
    page.goto(url)
    summary, leader = page.locator("#summary"), page.locator("tr.leader th")
    expect(summary).to_contain_text(f"{first} is the primary and takes writes. 2 of 2 standbys")
    expect(page.locator("#because")).to_contain_text(f"{first}: running as the primary")
    expect(page.locator("#because")).to_contain_text(f"running as a standby, with {first} as the leader")
    # The samples of a young cluster fill the graph, which is not an hour wide.
    disk = page.locator("#graphs figure").last
    expect(disk.locator(".axis span")).to_have_text([re.compile(r"^\d\d:\d\d")] * 3)
    assert int(disk.locator("svg").get_attribute("viewBox").split()[2]) < 1800

    ask("kill the leader")
    expect(summary).to_contain_text("is the primary and takes writes. 1 of 2 standbys")
    expect(page.locator("#waiting")).to_contain_text(f"{first} is gone")
    expect(page.locator("#history-rows")).to_contain_text(f"failover from {first}: ")
    expect(page.locator("#backup-none")).to_contain_text("The repository cannot be read")
    second = leader.inner_text().split(" ")[0]
    assert second != first, second
    assert page.locator("#actions button").count() == 0, "without a login the page is read-only"
    ask("start the old leader")

    log_in(page, "wrong")
    expect(page.locator("#answer")).to_contain_text("refused")
    log_in(page, password)
    open_dialog(page, f"Switch over to {first}", "unlogged")
    page.keyboard.press("Enter")
    done(page, f"Switch over to {first}", f"{first} becomes the primary. {second} becomes a standby.")
    expect(page.locator("#history-rows")).to_contain_text(f"switchover from {second}: an operator asked for it")
    expect(summary).to_contain_text(f"{first} is the primary and takes writes. 2 of 2 standbys")
    ask("wait until all are healthy")
    with page.expect_request("**/restart") as restart:
        done(page, "Restart PostgreSQL", "All its connections end.")
    assert restart.value.post_data_json == {"role": "replica"}, "it must be refused once the standby leads"
    page.get_by_role("button", name="Pause").focus()
    ask("request an approval")
    # The page may read the requests only once a minute.
    expect(page.get_by_role("button", name="Approve: unprotect")).to_be_visible(timeout=90_000)
    expect(page.get_by_role("button", name="Pause"), "a new button takes the focus from none").to_be_focused()
    done(page, "Pause", "NO standby takes over")
    expect(page.locator("#waiting")).to_contain_text("The cluster is paused")
    done(page, "Approve: unprotect", "alice asked for this. For one hour, this data directory can be replaced")

    ask("write HTML into the store")
    expect(page.locator("#member-rows")).to_contain_text("<img src=x onerror=alert(1)>")
    assert page.locator("img, a[href^=javascript]").count() == 0

    # The dialog is opened first: the page may notice the new password by itself, and remove its buttons.
    open_dialog(page, "Resume", "a standby takes over")
    ask("change the password")
    confirm(page)
    expect(page.locator("#answer")).to_contain_text("Your login is no longer valid")
    expect(page.locator("#user")).to_be_visible()

    ask("kill this member")
    expect(page.get_by_role("alert")).to_contain_text("This member has not answered")
    expect(summary).to_contain_text("is old")
    assert page.locator("#problem a").count() == 2, "it names the pages of the other members"

    assert not errors, errors
    outside = [one for one in requests if not one.startswith((url, "data:"))]
    assert not outside, outside
