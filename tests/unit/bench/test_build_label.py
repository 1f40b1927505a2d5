"""A bench says when its figures are not those of a release build."""

from pathlib import Path

import pytest

from bench.harness.build_label import describe_other_build

BENCH = Path(__file__).parents[3] / "bench"


@pytest.mark.parametrize(
    ("profile", "module", "serve", "label"),
    [
        ("release", "flightmode/_native.so", "", ""),
        ("release", "flightmode/_native.so", "target/release/examples/serve", ""),
        ("release", "flightmode/_native.so", "target/debug/examples/serve", "NOT A RELEASE BUILD"),
        ("dev", "flightmode/_native.so", "", "NOT A RELEASE BUILD"),
        ("release", "elsewhere/flightmode/_native.so", "", "UNKNOWN BUILD"),
        (None, "flightmode/_native.so", "", "UNKNOWN BUILD"),
    ],
)
def test_only_a_release_build_has_no_label(
    tmp_path: Path, profile: str | None, module: str, serve: str, label: str
) -> None:
    stamps = tmp_path / ".venv" / ".stamps"
    stamps.mkdir(parents=True)
    if profile is not None:
        (stamps / "build").write_text(f"e86161ff {profile}\n")
    assert describe_other_build(stamps.parent, tmp_path / module, serve).partition(":")[0] == label


def test_every_bench_that_dev_runs_labels_its_figures() -> None:
    texts = (path.read_text() for path in BENCH.glob("*/*.py"))
    benches = [text for text in texts if "\n    ./dev bench " in text and "__main__" in text]
    assert len(benches) > 10
    unlabelled = (text for text in benches if "clean_exit.run(" not in text and "label_other_build()" not in text)
    assert [text.partition("\n")[0] for text in unlabelled] == []
