"""Tests which RocksDB scripts/cargo.sh selects, with stubs of cargo, pkg-config and micromamba."""

import os
import platform
import subprocess
from pathlib import Path

import pytest

# The stub of cargo has no sources, so a build from source ends with this message.
FROM_SOURCE = "could not fetch the sources"


def stub(name: str, script: str) -> None:
    path = Path("bin", name)
    path.write_text(f"#!/bin/bash\n{script}\n")
    path.chmod(0o755)


@pytest.fixture(autouse=True)
def stubs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("bin").mkdir()
    Path("Cargo.lock").write_text('name = "librocksdb-sys"\nversion = "0.1+2.3"\n')
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("SCATTER_CACHE", "cache")
    monkeypatch.delenv("ROCKSDB_PREBUILT", raising=False)
    stub("cargo", '[ "$1" = fetch ] || { [ "$1" = build ] && echo "$ROCKSDB_LIB_DIR static=$ROCKSDB_STATIC."; }')
    stub("pkg-config", "false")
    stub("micromamba", 'until [ "$1" = -p ]; do shift; done; mkdir -p "$2/lib"; touch "$2"/lib/librocksdb.{a,so}')


def build(*arguments: str) -> str:
    done = subprocess.run(["scripts/cargo.sh", "build", *arguments], capture_output=True, text=True, check=False)
    return done.stdout or done.stderr


def test_only_debug_builds_use_a_download() -> None:
    assert "conda/lib static=." in build()
    stub("micromamba", "false")
    assert "conda/lib static=." in build()
    assert FROM_SOURCE in build("--release")


def test_a_failed_download_falls_back_to_the_source() -> None:
    stub("micromamba", "false")
    assert FROM_SOURCE in build()


def test_the_download_can_be_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ROCKSDB_PREBUILT", "0")
    assert FROM_SOURCE in build()


@pytest.mark.parametrize(
    ("version", "symbol", "selected"),
    [("2.3", "LZ4_decompress_safe", "bin"), ("2.2", "LZ4_decompress_safe", "conda/lib"), ("2.3", "", "conda/lib")],
)
def test_an_installed_library_must_be_compatible(version: str, symbol: str, selected: str) -> None:
    Path("bin/librocksdb.so").write_text(symbol)
    stub("pkg-config", f'if [ "$1" = --variable=libdir ]; then echo bin; else [ "$1" = --exact-version={version} ]; fi')
    assert f"{selected} static=." in build()


def test_a_cached_tuned_library_is_preferred() -> None:
    tuned = Path(f"cache/rocksdb-0.1+2.3-lz4-{platform.machine()}")
    tuned.mkdir(parents=True)
    (tuned / "librocksdb.a").touch()
    assert build() == build("--release") == f"{tuned} static=1.\n"
