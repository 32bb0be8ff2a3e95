"""Reads the commands of a page of the book, runs them as they stand there, and notes which ones were run."""

import functools
import pathlib
import re
import subprocess
import textwrap
import time

import hosts
import outputs
from hosts import Failed, until

SOURCE = pathlib.Path(__file__).resolve().parents[3] / "docs/src"
BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)
# Text in backquotes is a command if it begins like this.
COMMAND = re.compile(r"(sudo|matriarch(ctl|-chaos)?|systemctl|journalctl|[\w/]*pg_ctl|pgbackrest|openssl) |psql -h")
# The member still has other work. A person would try again.
BUSY = re.compile("is already running|already in progress")
# What the words in capitals stand for, on all pages.
PLACEHOLDERS = {}
PLAYED = set()
# For so many seconds `show` repeats a command. Some values are read only once a minute.
PATIENCE = 90


def is_complete(lines: str) -> bool:
    """Asks bash whether a command ends here, unless it has only plain words."""
    if COMMAND.match(lines) and re.fullmatch(r"[\w ./=:,@-]+\n", lines):
        return True
    return not lines.endswith("\\\n") and not subprocess.run(["bash", "-nc", lines], capture_output=True).returncode


@functools.cache
def command_lines(script):
    """Splits a script into complete commands. One of them can have several lines."""
    found, lines = [], ""
    for line in script.splitlines(keepends=True):
        lines += line
        if is_complete(lines):
            found.append(lines.strip())
            lines = ""
    return [command for command in found if command and not command.startswith("#")]


class Command(str):
    """A command of a block. `output` is the block ```output after it, and `heading` the heading above it."""

    output = heading = None


class Page:
    def __init__(self, name):
        self.name, text = name, (SOURCE / name).read_text()
        self.files, self.blocks, self.outputs = [], [], []
        for block in BLOCK.finditer(text):
            kind, body = block[1], textwrap.dedent(block[2])
            if kind == "output":
                self.outputs.append(outputs.Output(SOURCE / name, len(self.outputs), body))
                for command in self.blocks[-1]:
                    command.output = self.outputs[-1]
                continue
            self.files.append(body)
            # A block with #! is a file, and not typed.
            if (kind == "sh" or COMMAND.match(block[2])) and not body.startswith("#!"):
                self.blocks.append([Command(line) for line in command_lines(body)])
                for command in self.blocks[-1]:
                    command.heading = re.findall(r"^#+ (.*)", "# \n" + BLOCK.sub("", text[:block.start()]), re.M)[-1]
        self.quoted = [" ".join(code.split()) for code in BLOCK.sub("", text).split("`")[1::2]]

    def file(self, words):
        """The first block that has these words."""
        return next(text for text in self.files if words in text)

    def block(self, words, heading=""):
        """The commands of the first block that has these words, below a heading that has `heading`."""
        found = [block for block in self.blocks if words in "\n".join(block) and heading in block[0].heading]
        assert found, f"no block of {self.name} has {words!r}"
        return found[0]

    def command(self, words):
        """The shortest command that has these words, in a block or in a sentence."""
        found = [command for command in sum(self.blocks, self.quoted) if words in command]
        assert found, f"no command of {self.name} has {words!r}"
        return min(found, key=len)

    def unplayed(self):
        """A sentence may name a command without its options. Then a longer one counts."""
        additions = r"^sudo (-u postgres )?|^cargo run --bin | --(?= )| -c \S+\.yml| --user \w+"
        words = [re.sub(additions, "", command) + " " for command in PLAYED]
        named = [command for command in self.quoted if COMMAND.match(command) and command not in PLAYED]
        named = [command for command in named if not any(played.startswith(command + " ") for played in words)]
        return list(dict.fromkeys([command for command in sum(self.blocks, []) if command not in PLAYED] + named))


def agree(printed):
    """Says yes to a confirmation, and takes the default of every other question."""
    return "y" if printed.endswith("[y/N]: ") else "" if printed.endswith(("]: ", ") : ")) else None


def play(host, commands, shows="", typed=agree, user="root", fill={}):
    """Runs a command, or each of a block. They must succeed, and print `shows`. `fill` replaces example values."""
    printed = ""
    for command in [commands] if isinstance(commands, str) else commands:
        line = command
        for example, value in [*fill.items(), *PLACEHOLDERS.items()]:
            line = line.replace(example, value)
        print(f"{time.strftime('%X')} {user}@{host.name}: {line}")

        def attempt():
            try:
                return [host.run(line, typed, user)]
            except Failed as error:
                if BUSY.search(str(error)):
                    raise
                raise AssertionError(error) from None

        printed += until("the end of other work", attempt)[0]
        PLAYED.add(command)
    assert shows in printed, f"{commands} should print {shows!r}:\n{printed}"
    return printed


def show(host, commands, shows="", omit=None, repeat=False, **options):
    """Like `play`, and compares what the commands print with the output on their page (outputs.py).

    The lines that match `omit` are not written into the page. Name those that depend on chance or on the machine.
    With `repeat`, a command that only reads runs again until the cluster has reached the state on the page.
    """
    output = (commands if isinstance(commands, str) else commands[0]).output
    assert output, f"no block ```output follows {commands}"
    end = time.monotonic() + (PATIENCE if repeat else 0)
    host.run(f"COLUMNS={outputs.WIDTH}", user=options.get("user", "root"))
    while True:
        printed = play(host, commands, shows, **options)
        if output.is_in(printed) or not output.text or time.monotonic() > end:
            break
        time.sleep(1)
    host.run(f"COLUMNS={hosts.COLUMNS}", user=options.get("user", "root"))
    output.compare(printed, omit)
    return printed
