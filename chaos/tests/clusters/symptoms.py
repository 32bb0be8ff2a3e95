"""Looks at status pages in Chromium. Argument: the browser.

Each line of standard input has the address of a page, a space, and a text. Prints "shown" when the page has
this text, and otherwise what it has.
"""

import sys

from playwright.sync_api import expect, sync_playwright

with sync_playwright() as playwright:
    page = playwright.chromium.launch(executable_path=sys.argv[1], args=["--no-sandbox"]).new_page()
    for line in sys.stdin:
        url, text = line.strip().split(" ", 1)
        if page.url != url:
            page.goto(url)
        try:
            expect(page.locator("main")).to_contain_text(text, timeout=120_000, use_inner_text=True)
            print("shown", flush=True)
        except AssertionError:
            print(" ".join(page.locator("main").inner_text().split()), flush=True)
