"""Boots hosts with systemd in containers. Each has the files of this machine, and changes only its own copy."""

import contextlib
import os
import pathlib
import select
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
import time

TIMEOUT = 240
# No program wraps its lines at this width.
COLUMNS = "10000"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# A host begins without the services, databases and users' files of this machine.
EMPTY = """etc/systemd/system etc/postgresql etc/matriarch root home
           var/lib/postgresql var/lib/matriarch var/lib/etcd var/log/journal"""
PROGRAMS = ["matriarch", "matriarchctl", "matriarch-fencer", "matriarch-guard", "matriarch-chaos"]
# A .deb that the hosts install, in place of the files of the build.
PACKAGE = os.environ.get("MATRIARCH_PACKAGE")


class Failed(Exception):
    """A command has ended with an error. The text has its output."""


def call(*command):
    subprocess.run([str(word) for word in command], check=True, timeout=TIMEOUT)


def until(what, probe):
    """Waits until `probe` returns something. A command that fails counts as "not yet"."""
    end, last = time.monotonic() + TIMEOUT, None
    while (began := time.monotonic()) < end:
        try:
            if found := probe():
                return found
        except Failed as error:
            last = error
        # A probe that costs more is repeated less often.
        time.sleep(min(0.3 + 5 * (time.monotonic() - began), 1.5))
    raise Failed(f"waited {TIMEOUT} s for {what}, in vain\n{last or ''}")


def own_cgroups():
    """The control groups of this process in the hierarchies that systemd uses."""
    paths = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
    mounts = [line.split() for line in pathlib.Path("/proc/mounts").read_text().splitlines()]
    names = {at: "" if kind == "cgroup2" else "name=systemd" for _, at, kind, options, *_ in mounts
             if kind == "cgroup2" or "name=systemd" in options}
    return [pathlib.Path(at + paths[name]) for at, name in names.items()]


def hide_temporary_files(upper, keep):
    """Hides this machine's files in /var/tmp from a host, because the pages create files there. `keep` stays."""
    (upper / "var/tmp").mkdir()
    (upper / "var/tmp").chmod(0o1777)
    for path in set(pathlib.Path("/var/tmp").iterdir()) - set(keep.parents):
        # For overlayfs, this device means that the file is deleted.
        os.mknod(upper / "var/tmp" / path.name, stat.S_IFCHR, os.makedev(0, 0))


class Host:
    def __init__(self, machine, name, address):
        self.name, self.address = name, address
        directory = machine.dir / name
        upper, self.root = directory / "upper", directory / "root"
        for path in [directory / "work", self.root]:
            path.mkdir(parents=True)
        for path in EMPTY.split():
            (upper / path).mkdir(parents=True)
            os.setxattr(upper / path, "trusted.overlay.opaque", b"y")
        hide_temporary_files(upper, keep=pathlib.Path(machine.patroni))
        layers = f"lowerdir={machine.package}:/,upperdir={upper},workdir={directory}/work,xino=on"
        call("mount", "-t", "overlay", "-o", layers, "overlay", self.root)
        for path in ["etc/machine-id", "etc/hostname", "etc/fstab", "usr/sbin/policy-rc.d"]:
            (self.root / path).unlink(missing_ok=True)
        (self.root / "etc/machine-id").write_text(os.urandom(16).hex() + "\n")
        (self.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{address} {name}\n")
        (self.root / "etc/sudoers.d/memory").write_text("Defaults env_keep += MATRIARCH_MEMORY\n")
        (self.root / "var/lib/matriarch").rmdir()
        (self.root / "etc/matriarch").rmdir()
        # systemd runs its generators at each reload. They are for disks, consoles and scripts that a host lacks.
        masks = self.root / "etc/systemd/system-generators"
        masks.mkdir(exist_ok=True)
        for generator in pathlib.Path("/usr/lib/systemd/system-generators").glob("systemd-*"):
            (masks / generator.name).unlink(missing_ok=True)
            (masks / generator.name).symlink_to("/dev/null")

        groups = [group / name for group in machine.cgroups]
        for group in groups:
            group.mkdir()
        options = ["--quiet", "--register=no", "--keep-unit", "--console=pipe", "--link-journal=no"]
        options += [f"--machine={name}", f"--directory={self.root}", "--network-bridge=hosts"]
        options += [f"--bind={machine.shared}:/srv/backups", "--rlimit=MEMLOCK=infinity", "--resolv-conf=off"]
        self.options, self.groups = options, groups
        self.power_on()

    def power_on(self):
        with (self.root.parent / "console").open("w") as console:
            self.container = subprocess.Popen(
                ["systemd-nspawn", *self.options, "--boot", "systemd.unit=multi-user.target"],
                stdin=subprocess.DEVNULL, stdout=console, stderr=console,
                preexec_fn=lambda: [(group / "cgroup.procs").write_text("0") for group in self.groups],
            )

    def reboot(self, power_loss=False):
        """Shuts the host down in order, or kills it. Returns when it has booted again."""
        if power_loss:
            os.kill(int(self.init), signal.SIGKILL)
        else:
            self.container.terminate()
        self.container.wait(TIMEOUT)
        # A control group that has passed controllers to its children takes no process.
        self.groups = [group / "again" for group in self.groups]
        for group in self.groups:
            group.mkdir()
        self.power_on()
        self.wait_for_boot()

    def wait_for_boot(self):
        def systemd():
            assert self.container.poll() is None, (self.root / "../console").read_text()
            found = subprocess.run(["pgrep", "-x", "-P", str(self.container.pid), "systemd"], capture_output=True)
            return found.stdout.decode().strip()

        self.init = until("the start of systemd", systemd)
        network = ["nsenter", "--net", "--target", self.init, "ip"]
        call(*network, "address", "add", f"{self.address}/24", "dev", "host0")
        call(*network, "link", "set", "host0", "up")
        until("the end of the boot", lambda: self.run("systemctl is-active multi-user.target"))

    def prepare(self):
        """Waits for systemd, and does what the installation of the packages does."""
        self.wait_for_boot()
        self.run("chown postgres: /var/lib/postgresql /etc/postgresql")
        self.run("dpkg -i /usr/src/matriarch.deb" if PACKAGE else "sh /usr/share/matriarch/postinst configure")

    def run(self, command, typed="", user="root"):
        """Runs a command line in bash, and returns its output. Variables and directory stay for the next one.

        `typed` is the whole input, or a function that gets the new output and returns the answer to its question.
        """
        state = f"/tmp/shell-of-{user}"
        keep = f"{{ declare -px; printf 'cd %q\\n' \"$PWD\"; }} > {state}.$$; mv -f {state}.$$ {state}"
        script = f"set -eo pipefail; cd /tmp; [ ! -e {state} ] || . {state}\n{command}\n{keep}"
        login = [] if user == "root" else ["runuser", "-u", user, "--"]
        return self.execute([*login, "bash", "-c", script], typed, f"{user}@{self.name}: {command}")

    def execute(self, words, typed, label):
        """Runs a program as root, without a shell, and returns its output."""
        enter = ["nsenter", "--all", "--target", self.init, *words]
        environment = {"PATH": PATH, "LANG": "C.UTF-8", "COLUMNS": COLUMNS, "MATRIARCH_MEMORY": "512MB"}
        environment |= {"HOME": "/root", "SHELL": "/bin/bash", "USER": "root", "LOGNAME": "root"}
        # A program that stays in the background would keep a pipe open.
        with tempfile.NamedTemporaryFile() as out:
            streams = {"stdin": subprocess.PIPE, "stdout": out, "stderr": out}
            process = subprocess.Popen(enter, **streams, env=environment, text=True, start_new_session=True)
            if isinstance(typed, str):
                with contextlib.suppress(BrokenPipeError), process.stdin:
                    process.stdin.write(typed)
            end, answered = time.monotonic() + TIMEOUT, 0
            ending = os.pidfd_open(process.pid)
            while process.poll() is None and time.monotonic() < end:
                select.select([ending], [], [], 0.2)
                printed = pathlib.Path(out.name).read_text(errors="replace")
                if callable(typed) and printed[answered:].endswith(": "):
                    if (answer := typed(printed[answered:])) is not None:
                        answered = len(printed)
                        print(answer, file=process.stdin, flush=True)
            os.close(ending)
            status = "none, it does not end" if process.poll() is None else process.returncode
            printed = pathlib.Path(out.name).read_text(errors="replace")
        if status:
            raise Failed(f"{label}\nexit status: {status}\n{printed}")
        return printed

    def read(self, path):
        if not path.startswith("/"):
            return self.run(f"cat {path}")
        try:
            return pathlib.Path(f"/proc/{self.init}/root{path}").read_text(errors="replace")
        except OSError as error:
            raise Failed(f"{self.name}: {error}") from None

    def write(self, path, text, user="root"):
        self.run(f"cat > {path}", text, user)


class Machine:
    """The network of the hosts, and what they share."""

    def __init__(self, directory, cgroups, clone, built, patroni):
        self.dir, self.cgroups, self.clone, self.patroni, self.hosts = directory, cgroups, clone, patroni, []
        self.package, self.shared = directory / "package", directory / "shared"
        files = {f"usr/bin/{name}": built / name for name in PROGRAMS}
        files |= {f"usr/lib/systemd/system/{unit.name}": unit for unit in clone.glob("packaging/matriarch*.service")}
        drop_in = "usr/lib/systemd/system/postgresql@.service.d/matriarch.conf"
        files[drop_in] = clone / "packaging/debian/postgresql-service.conf"
        files["usr/share/matriarch/postinst"] = clone / "packaging/debian/postinst"
        files["usr/share/matriarch/pg_dropcluster"] = clone / "packaging/debian/pg_dropcluster"
        if PACKAGE:
            files = {"usr/src/matriarch.deb": PACKAGE, "usr/bin/matriarch-chaos": built / "matriarch-chaos"}
        for path, source in files.items():
            (self.package / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, self.package / path)
        self.shared.mkdir()
        shutil.chown(self.shared, "postgres")
        call("ip", "link", "add", "hosts", "up", "type", "bridge")

    def boot(self, **numbers):
        """Boots hosts with these names. The number is the last part of the address, in 10.0.0.0/24."""
        new = [Host(self, name, f"10.0.0.{number}") for name, number in numbers.items()]
        for host in new:
            host.prepare()
        self.hosts += new
        return new


def run_in_namespaces():
    """Runs this program again, with a network, mounts and processes of its own. So nothing of it stays."""
    groups = [group / f"matriarch-pages-{os.getpid()}" for group in own_cgroups()]
    with tempfile.TemporaryDirectory() as directory:
        try:
            for group in groups:
                group.mkdir()
            # If this process is killed, the kernel ends all the others.
            unshare = "setpriv --pdeathsig=KILL unshare --net --mount --pid --mount-proc --kill-child".split()
            environment = {**os.environ, "HOSTS_DIRECTORY": directory, "HOSTS_CGROUPS": ":".join(map(str, groups))}
            sys.exit(subprocess.run([*unshare, sys.executable, "-B", "-u", *sys.argv], env=environment).returncode)
        finally:
            for group in groups:
                for path, _, _ in os.walk(group, topdown=False):
                    with contextlib.suppress(OSError):
                        os.rmdir(path)


def machine(clone, built, patroni):
    """Returns a machine without hosts. If the process is not in its namespaces yet, it starts again there."""
    if "HOSTS_DIRECTORY" not in os.environ:
        run_in_namespaces()
    os.umask(0o022)
    directory = pathlib.Path(os.environ["HOSTS_DIRECTORY"])
    for path in [directory, "/run"]:
        call("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", path)
    cgroups = [pathlib.Path(path) for path in os.environ["HOSTS_CGROUPS"].split(":")]
    return Machine(directory, cgroups, clone, built, patroni)
