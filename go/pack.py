"""Packs the Go client as a module archive, in the format that `go mod download` and module proxies use.

python3 go/pack.py VERSION DIRECTORY    writes DIRECTORY/scatter-go-VERSION.zip
"""

import sys
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

SOURCE = Path(__file__).parent
PATTERNS = ("go.mod", "LICENSE", "README.md", "*.go", "examples/*/*.go")


def pack(version: str, directory: Path) -> None:
    module = (SOURCE / "go.mod").read_text().split()[1]
    with ZipFile(directory / f"scatter-go-{version}.zip", "w") as archive:
        for file in sorted(file for pattern in PATTERNS for file in SOURCE.glob(pattern)):
            # A fixed date and mode make the archive reproducible.
            entry = ZipInfo(f"{module}@v{version}/{file.relative_to(SOURCE).as_posix()}")
            entry.external_attr = 0o100644 << 16
            archive.writestr(entry, file.read_bytes(), ZIP_DEFLATED)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    pack(sys.argv[1], Path(sys.argv[2]))
