"""Commands and brokers, on this machine or in a chroot."""

import contextlib
import pathlib
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[2]
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
WITHIN = 120

Word = str | pathlib.Path
Done = subprocess.CompletedProcess[str]
Environment = Mapping[str, object]


def run(
    *command: Word,
    check: bool = True,
    shows_errors: bool = False,
    timeout: float | None = WITHIN,
    stdout: int | None = subprocess.PIPE,
    input: str = "",
    **more: Any,
) -> Done:
    stderr = None if shows_errors else subprocess.PIPE
    done = subprocess.run(command, text=True, timeout=timeout, stdout=stdout, stderr=stderr, input=input, **more)
    assert not check or done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr or ''}"
    return done


def only(folder: pathlib.Path, pattern: str) -> pathlib.Path:
    found = list(folder.glob(pattern))
    assert len(found) == 1, f"{pattern} in {folder}: {found}"
    return found[0]


def wait_until(is_true: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + WITHIN
    while not is_true():
        assert time.monotonic() < deadline, f"not within {WITHIN} s: {what}"
        time.sleep(0.05)


def is_listening(port: int, host: str = "127.0.0.1") -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


class Chroot:
    """A folder with /proc and the devices that every system and every container has."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        (folder / "proc").mkdir(exist_ok=True)
        run("mount", "-t", "proc", "proc", folder / "proc")
        (folder / "dev").mkdir(exist_ok=True)
        for device in ("/dev/null", "/dev/urandom"):
            (self / device).touch()
            run("mount", "--bind", device, self / device)

    def __truediv__(self, path: str) -> pathlib.Path:
        return self.folder / path.lstrip("/")

    def command(self, words: Sequence[Word], user: str = "0:0", environment: Environment | None = None) -> list[Word]:
        """The command line that runs `words` in the chroot, with only this environment."""
        variables = [f"{name}={value}" for name, value in {"PATH": PATH, **(environment or {})}.items()]
        return ["env", "-i", *variables, "chroot", f"--userspec={user}", "--groups=", self.folder, *words]

    def run(self, *words: Word, user: str = "0:0", environment: Environment | None = None, **more: Any) -> Done:
        return run(*self.command(words, user, environment), **more)


class Broker(subprocess.Popen[bytes]):
    """The process of a broker. `log` returns what it has written so far."""

    log: Callable[[], str]


@contextlib.contextmanager
def started(command: Sequence[Word], **more: Any) -> Iterator[Broker]:
    """Yields the process of a broker once it has logged that it is ready, and kills it in the end if it still runs."""
    with tempfile.NamedTemporaryFile() as log:
        process = Broker(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **more)
        process.log = pathlib.Path(log.name).read_text
        try:
            wait_until(lambda: " ready " in process.log() or process.poll() is not None, "the broker is ready")
            assert process.poll() is None, f"the broker has ended with {process.returncode}"
            yield process
        except BaseException:
            print(process.log())
            raise
        finally:
            process.kill()
            process.wait()


def stop(process: Broker, signal: int) -> None:
    process.send_signal(signal)
    assert process.wait(WITHIN) == 0, process.returncode


def store_messages(bifrust: Callable[..., Done], text: str) -> None:
    """Stores a retained message and one for a persistent session. `bifrust` runs a client command."""
    assert bifrust("sub", "-i", "worker", "-c", "-q", "1", "-t", "jobs", "-W", "1", check=False).returncode == 27
    bifrust("pub", "-t", "state", "-m", text, "-q", "1", "-r")
    bifrust("pub", "-t", "jobs", "-m", text, "-q", "1")


def expect_messages(bifrust: Callable[..., Done], text: str) -> None:
    for subscription in (["-t", "state"], ["-i", "worker", "-c", "-q", "1", "-t", "jobs"]):
        received = bifrust("sub", *subscription, "-C", "1", "-W", "60").stdout
        assert received == f"{text}\n", received
