"""What can be checked without running a broker."""

import hashlib
import json
import pathlib
import platform
import re

from machine import ROOT, only, run

DEBIAN_NAMES = {"x86_64": "amd64", "aarch64": "arm64"}


def native_package(release: pathlib.Path) -> pathlib.Path:
    return only(release, f"*_{DEBIAN_NAMES[platform.machine()]}.deb")


def is_static(program: pathlib.Path) -> bool:
    return "INTERP" not in run("readelf", "--program-headers", program).stdout


def check(release: pathlib.Path, unpacked: pathlib.Path, architecture: str) -> None:
    listed = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=release).stdout
    assert len(listed.splitlines()) == len(list(release.iterdir())) - 1, listed
    package = only(release, f"*_{DEBIAN_NAMES[architecture]}.deb")
    assert run("dpkg-deb", "--field", package, "Architecture").stdout.strip() == DEBIAN_NAMES[architecture]

    program = (unpacked / "bifrust").read_bytes()
    sbom = json.loads(only(release, f"*-{architecture}.cdx.json").read_text())
    main = sbom["metadata"]["component"]
    assert main["hashes"][0]["content"] == hashlib.sha256(program).hexdigest()
    names = {component["name"] for component in sbom["components"]}
    assert {"bifrust-node", "fjall", "ring", "libmimalloc-sys", "rust-std", "krafka", "tokio-postgres"} <= names
    assert not names & {"proptest", "rumqttc", "serde_derive", "cc", "windows-sys"}, "these are not linked"
    references = {component["bom-ref"] for component in [main, *sbom["components"]]}
    assert references == {main["bom-ref"]} | {used for node in sbom["dependencies"] for used in node["dependsOn"]}
    licences = (unpacked / "licenses/crates.txt").read_text()
    assert "\nfjall " in licences and "Microsoft Corporation, Daan Leijen" in licences, "mimalloc is bundled in a crate"
    if is_static(unpacked / "bifrust"):
        assert "musl" in names and (unpacked / "licenses/musl.txt").exists()
        # Panic messages name the source folders of crates.
        program += (unpacked / "bifrust-connect").read_bytes()
        in_program = {name.decode() for name in re.findall(rb"/cargo/registry/src/[\w.-]+/([\w.+-]+)/", program)}
        in_sbom = {f"{component['name']}-{component['version']}" for component in sbom["components"]}
        assert len(in_program) > 50 and in_program <= in_sbom, in_program - in_sbom


def check_memory_functions(work: pathlib.Path, unpacked: pathlib.Path, architecture: str) -> None:
    """Compares memory.c with the C library: that of the static program, or else that of this machine."""
    compiler = [f"{architecture}-linux-musl-gcc", "-static"] if is_static(unpacked / "bifrust") else ["cc"]
    sources = [ROOT / "tests/release/memory_test.c", ROOT / "xtask/src/release/memory.c"]
    flags = ["-O2", "-Wall", "-Wextra", "-Werror", "-fno-builtin", "-fno-tree-loop-distribute-patterns"]
    run(*compiler, *flags, "-o", work / "memory-test", *sources)
    run(*([] if architecture == platform.machine() else [f"qemu-{architecture}"]), work / "memory-test")
