#!/usr/bin/env python3
"""Checks the files of `cargo xtask release` as their users meet them: in a fresh Debian, and in an unpacked image.

    tests/release/check.py                                  builds the release, and the package of the previous commit
    tests/release/check.py --program target/debug/bifrust   builds nothing; packages this program

Needs root, and the programs that tests/install installs. The brokers run in namespaces of their own for network, mounts
and processes.
"""

import argparse
import os
import pathlib
import platform
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

import archive
import files
import image
import service
from machine import ROOT, Word, only, run

TOOLS = ["debootstrap", "umoci", "strace", "ip", "strip"]
NATIVE = platform.machine()
UNSHARE = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]


def lacks() -> str | None:
    if os.geteuid() != 0:
        return "the checks of the release need root, for debootstrap and for namespaces"
    missing = [tool for tool in TOOLS if not shutil.which(tool)]
    if missing:
        return f"these programs are missing: {', '.join(missing)}; run tests/install"
    if run(*UNSHARE, "true", check=False).returncode != 0:
        return "this machine does not allow namespaces"
    return None


def step[*Arguments](name: str, function: Callable[[*Arguments], object], *arguments: *Arguments) -> None:
    began = time.monotonic()
    print(f"==> {name}", flush=True)
    function(*arguments)
    print(f"    ok, {time.monotonic() - began:.0f} s", flush=True)


def release(out: pathlib.Path, *arguments: Word, source: pathlib.Path = ROOT, **more: Any) -> None:
    run("cargo", "xtask", "release", "--out", out, *arguments, cwd=source, timeout=None, shows_errors=True, **more)


def build(options: argparse.Namespace, work: pathlib.Path) -> None:
    if options.packages:
        shutil.copytree(options.packages, work / "release")
    elif options.program:
        # Debug information would only make the packaging slow.
        run("strip", "-o", work / "stripped", options.program)
        run("strip", "-o", work / "bifrust-connect", options.program.with_name("bifrust-connect"))
        release(work / "release", "--program", work / "stripped")
    else:
        release(work / "release")
    run("tar", "-xf", only(work / "release", f"*-{NATIVE}.tar.gz"), "-C", work, "--transform", "s|^[^/]*|unpacked|")


def package_again(work: pathlib.Path) -> None:
    release(work / "again", "--program", work / "unpacked/bifrust", umask=0o077)
    first, again = ((work / name / "SHA256SUMS").read_text().splitlines() for name in ("release", "again"))
    assert len(again) == 4 and set(again) <= set(first), (first, again)


def build_previous(options: argparse.Namespace, work: pathlib.Path) -> None:
    """Writes previous.deb."""
    given = options.previous or (options.program and work / "unpacked/bifrust")
    if not given:
        source = work / "previous-source"
        run("git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, source)
        run("git", "checkout", "--quiet", run("git", "rev-parse", "HEAD^", cwd=ROOT).stdout.strip(), cwd=source)
        built_from = ["crates", "xtask", "Cargo.toml", "Cargo.lock", "rust-toolchain.toml"]
        is_same = run("git", "diff", "--quiet", "HEAD^", "--", *built_from, cwd=ROOT, check=False).returncode == 0
        what: list[Word] = ["--program", work / "unpacked/bifrust"] if is_same else ["--arch", NATIVE]
        # With a shared target folder, cargo would later take the older commit's crates for this one's.
        own_target = {**os.environ, "CARGO_TARGET_DIR": str(work / "previous-target")}
        release(work / "previous", *what, source=source, env=own_target)
        given = only(work / "previous", "*.deb")
    if given.suffix == ".deb":
        shutil.copy(given, work / "previous.deb")
        return
    # The present package with the given program and a lower version.
    tree = work / "previous-tree"
    run("dpkg-deb", "--raw-extract", files.native_package(work / "release"), tree)
    run("strip", "-o", tree / "usr/bin/bifrust", given)
    run("sed", "-i", "/^Version:/s/$/~previous/", tree / "DEBIAN/control")
    run("dpkg-deb", "-Znone", "--build", tree, work / "previous.deb")


def bootstrap(options: argparse.Namespace, work: pathlib.Path) -> None:
    if options.debian:
        run("cp", "-a", options.debian, work / "debian")
        return
    command = ["unshare", "--mount", "debootstrap", "--variant=minbase", "--include=systemd", "bookworm"]
    # The network may fail for a moment.
    if run(*command, work / "debian", timeout=1800, check=False).returncode != 0:
        shutil.rmtree(work / "debian", ignore_errors=True)
        run(*command, work / "debian", timeout=1800)


def check_in_namespaces(work: pathlib.Path) -> None:
    run("ip", "link", "set", "lo", "up")
    out = work / "release"
    for tarball in sorted(out.glob("*.tar.gz")):
        name = tarball.name.removesuffix(".tar.gz").rsplit("-", 1)[1]
        folder = work / name
        folder.mkdir()
        run("tar", "-xf", tarball, "-C", folder, "--strip-components=1")
        step(f"{name}: checksums, SBOM and licences", files.check, out, folder, name)
        step(f"{name}: memory functions", files.check_memory_functions, work, folder, name)
        if name != NATIVE:
            step(f"{name}: publish and receive under qemu", archive.check_emulated, folder, name)
    run("cp", "-a", work / "debian", work / "debian-for-archive")
    debian = service.Debian(work / "debian-for-archive")
    step("archive: first commands of the install page", archive.check_first_page, debian, work / NATIVE)
    step("archive: as a service", archive.check_service, debian)
    packages = (work / "previous.deb", files.native_package(out))
    step("package: install, upgrade, remove, purge", service.check_package, service.Debian(work / "debian"), *packages)
    step("image", image.check, only(out, f"*-{NATIVE}.oci.tar"), work / "image")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    existing: dict[str, Any] = {"type": lambda text: pathlib.Path(os.path.realpath(text))}
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--program", **existing, help="package this program instead of building the static ones")
    source.add_argument("--packages", **existing, help="check this folder of `cargo xtask release` instead")
    parser.add_argument("--previous", **existing, help="the package (.deb) or program to upgrade from")
    parser.add_argument("--debian", **existing, help="a folder of debootstrap with systemd, which is copied")
    parser.add_argument("--inside", **existing, help=argparse.SUPPRESS)
    options = parser.parse_args()
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    os.umask(0o022)
    if options.inside:
        check_in_namespaces(options.inside)
        return 0
    for path in (options.program, options.packages, options.previous, options.debian):
        if path and not path.exists():
            parser.error(f"{path} does not exist")
    if why := lacks():
        print(why, file=sys.stderr)
        return 1
    with tempfile.TemporaryDirectory(prefix="bifrust-release-") as temporary:
        work = pathlib.Path(temporary)
        step("release", build, options, work)
        step("the same program gives the same files", package_again, work)
        step("previous package", build_previous, options, work)
        step("fresh Debian", bootstrap, options, work)
        inside: list[Word] = [*UNSHARE, sys.executable, "-B", __file__, "--inside", work]
        return run(*inside, timeout=1800, check=False, shows_errors=True, stdout=None).returncode


if __name__ == "__main__":
    sys.exit(main())
