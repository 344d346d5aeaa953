"""Packs an accede binary for Linux as an archive, a wheel and an npm package.

Prints the names of the three files. The man pages and shell completions of the archive also stay in
the directory, for the Debian package. The binary must run on this machine, or in the emulator.
"""

import argparse
import base64
import hashlib
import io
import json
import stat
import struct
import subprocess
import sys
import tarfile
import time
import zipfile
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
LICENSE = HERE.parents[1] / "LICENSE"
SUMMARY = "The accede command: a distributed transaction coordinator and its proxy for PostgreSQL"

# The start of a 64-bit, little-endian ELF file.
ELF_MAGIC = b"\x7fELF\x02\x01"
# By ELF machine number: the architecture's name in Linux, and in Node.js.
ARCHITECTURES = {62: ("x86_64", "x64"), 183: ("aarch64", "arm64")}
# The type of the segment that names a dynamic loader.
PT_INTERP = 3
# gzip's default. Python's, 9, is much slower and saves little.
COMPRESSION = 6
COMPLETIONS = {"bash": "accede", "zsh": "_accede", "fish": "accede.fish"}


class PackError(Exception):
    pass


@dataclass(frozen=True)
class File:
    name: str
    content: bytes
    mode: int = 0o644


@dataclass(frozen=True)
class Binary:
    command: list[str]
    content: bytes
    version: str
    machine: str
    node_arch: str
    is_static: bool


def output_of(command: list[str], *arguments: str) -> bytes:
    return subprocess.run([*command, *arguments], check=True, stdout=subprocess.PIPE).stdout


def read_binary(path: Path, emulator: list[str]) -> Binary:
    content = path.read_bytes()
    machine = int.from_bytes(content[18:20], "little")
    if not content.startswith(ELF_MAGIC) or machine not in ARCHITECTURES:
        raise PackError(f"{path} is not a Linux program for x86-64 or arm64; name an accede binary")
    command = [*emulator, str(path)]
    version = output_of(command, "--version").decode(errors="replace").split()
    if len(version) < 2 or version[0] != "accede":
        raise PackError(f"{path} does not report a version of accede; name an accede binary")
    table, entry_size, entries = struct.unpack_from("<Q14xHH", content, 32)
    segments = [struct.unpack_from("<I", content, table + i * entry_size) for i in range(entries)]
    is_static = (PT_INTERP,) not in segments
    return Binary(command, content, version[1], *ARCHITECTURES[machine], is_static)


def write_tar(path: Path, files: list[File]) -> Path:
    with tarfile.open(path, "w:gz", compresslevel=COMPRESSION) as archive:
        for file in files:
            entry = tarfile.TarInfo(file.name)
            entry.size, entry.mode, entry.mtime = len(file.content), file.mode, int(time.time())
            archive.addfile(entry, io.BytesIO(file.content))
    return path


def pack_archive(binary: Binary, directory: Path) -> Path:
    output_of(binary.command, "manual", str(directory / "man"))
    (directory / "completions").mkdir(exist_ok=True)
    for shell, name in COMPLETIONS.items():
        script = output_of(binary.command, "completions", shell)
        (directory / "completions" / name).write_bytes(script)
    files = [File("accede", binary.content, 0o755), File("LICENSE", LICENSE.read_bytes())]
    for folder in ["man", "completions"]:
        paths = sorted((directory / folder).iterdir())
        files += [File(f"{folder}/{path.name}", path.read_bytes()) for path in paths]
    triple = f"{binary.machine}-unknown-linux-{'musl' if binary.is_static else 'gnu'}"
    return write_tar(directory / f"accede-{binary.version}-{triple}.tar.gz", files)


def platform_tags(binary: Binary) -> list[str]:
    # A static binary needs no C library, so it meets the oldest standards that both architectures
    # have. Any other binary promises nothing beyond this machine.
    portable = ["manylinux2014", "manylinux_2_17", "musllinux_1_1"]
    return [f"{name}_{binary.machine}" for name in (portable if binary.is_static else ["linux"])]


def record_line(file: File) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(file.content).digest()).rstrip(b"=")
    return f"{file.name},sha256={digest.decode()},{len(file.content)}"


def text_file(name: str, lines: list[str]) -> File:
    return File(name, "".join(f"{line}\n" for line in lines).encode())


def pack_wheel(binary: Binary, directory: Path) -> Path:
    stem, tags = f"accede_bin-{binary.version}", platform_tags(binary)
    info = f"{stem}.dist-info"
    metadata = [
        "Metadata-Version: 2.4",
        "Name: accede-bin",
        f"Version: {binary.version}",
        f"Summary: {SUMMARY}",
        "License-Expression: Apache-2.0",
        "License-File: LICENSE",
        "Classifier: Operating System :: POSIX :: Linux",
    ]
    wheel = ["Wheel-Version: 1.0", "Generator: accede", "Root-Is-Purelib: false"]
    files = [
        File(f"{stem}.data/scripts/accede", binary.content, 0o755),
        File(f"{info}/licenses/LICENSE", LICENSE.read_bytes()),
        text_file(f"{info}/METADATA", metadata),
        text_file(f"{info}/WHEEL", [*wheel, *(f"Tag: py3-none-{tag}" for tag in tags)]),
    ]
    files.append(text_file(f"{info}/RECORD", [*map(record_line, files), f"{info}/RECORD,,"]))
    path = directory / f"{stem}-py3-none-{'.'.join(tags)}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        for file in files:
            entry = zipfile.ZipInfo(file.name)
            # pip keeps the executable bit only for an entry that is marked as a regular file.
            entry.external_attr = (stat.S_IFREG | file.mode) << 16
            archive.writestr(entry, file.content, zipfile.ZIP_DEFLATED, COMPRESSION)
    return path


def pack_npm(binary: Binary, directory: Path) -> Path:
    manifest = {
        "name": "accede-bin",
        "version": binary.version,
        "description": SUMMARY,
        "license": "Apache-2.0",
        "type": "commonjs",
        "main": "index.js",
        "types": "index.d.ts",
        # The binary itself, so that no launcher has to pass on signals and exit codes.
        "bin": {"accede": "bin/accede"},
        "os": ["linux"],
        "cpu": [binary.node_arch],
        "preferUnplugged": True,
    }
    sources = [LICENSE, HERE / "npm/index.js", HERE / "npm/index.d.ts"]
    files = [
        text_file("package/package.json", [json.dumps(manifest, indent=2)]),
        *(File(f"package/{path.name}", path.read_bytes()) for path in sources),
        File("package/bin/accede", binary.content, 0o755),
    ]
    return write_tar(directory / f"accede-bin-{binary.version}-linux-{binary.node_arch}.tgz", files)


def main() -> None:
    packers = {"archive": pack_archive, "wheel": pack_wheel, "npm": pack_npm}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("directory", type=Path, help="created if absent")
    parser.add_argument("--only", choices=packers, help="pack just one of the three")
    parser.add_argument("--emulator", nargs=1, default=[], help="such as qemu-aarch64")
    given = parser.parse_args()
    try:
        binary = read_binary(given.binary.absolute(), given.emulator)
        given.directory.mkdir(parents=True, exist_ok=True)
        for kind in [given.only] if given.only else packers:
            print(packers[kind](binary, given.directory).name)
    except (PackError, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
