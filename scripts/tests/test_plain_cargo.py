"""Tests that plain cargo shares the builds of scripts/cargo.sh, with a small crate that has the node's build script."""

import shutil
import subprocess
from pathlib import Path

import pytest

TOP = Path(__file__).resolve().parents[2]
MAIN = """fn main() {
    println!("{:?} {:?}", option_env!("SCATTER_COMMIT"), option_env!("SCATTER_RELEASE_COMMIT"));
}"""
QUICK = Path('a "cache\\/rocksdb-1-quick')


@pytest.fixture(autouse=True)
def crate(repository: None, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ROCKSDB_LIB_DIR", "ROCKSDB_STATIC", "SCATTER_COMMIT"):
        monkeypatch.delenv(name, raising=False)
    for folder in (".cargo", "src", QUICK, QUICK.with_name("rocksdb-1-tuned")):
        Path(folder).mkdir(parents=True)
    shutil.copy(TOP / ".cargo/config.toml", ".cargo")
    shutil.copy(TOP / "crates/node/build.rs", ".")
    Path("Cargo.toml").write_text('[package]\nname = "small"\nedition = "2024"\n[workspace]\n')
    Path("src/main.rs").write_text(MAIN)
    Path("scripts/rocksdb.sh").write_text(f"#!/bin/bash\necho '{QUICK.parent.resolve()}'/rocksdb-1-$1\n")
    assert "Compiling" in run("scripts/cargo.sh build")


def run(command: str, code: int = 0) -> str:
    done = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def test_alternating_rebuilds_nothing() -> None:
    assert "Compiling" not in run("cargo build && scripts/cargo.sh build && cd src && cargo build")
    (QUICK / "librocksdb.so").touch()
    assert "Compiling" in run("scripts/cargo.sh build")
    assert "Compiling" not in run("cargo build")
    assert "Compiling" in run("rm .cargo/local.toml && cargo build")


def test_release_builds_use_neither_the_quick_library_nor_the_saved_commit() -> None:
    assert "only for debug builds" in run("cargo build --release", 101)
    assert 'Some("1234") Some("1234")' in run("SCATTER_COMMIT=1234 scripts/cargo.sh run --release")
    assert 'Some("1234") None' in run("cargo run --release")


def test_a_deleted_cache_is_explained() -> None:
    QUICK.rmdir()
    assert "RocksDB is missing" in run("cargo clean && cargo build", 101)
