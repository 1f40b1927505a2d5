"""A node finds missing libraries, and compares settings without revealing their values."""

from pathlib import Path

from flightmode.postgres.health.promotion_readiness import LibraryPath, find_missing_libraries, setting_digests
from tests.unit.postgres.sample_node import CONFIG


def test_a_library_is_looked_for_where_postgresql_does(tmp_path: Path) -> None:
    own, data = tmp_path / "lib", tmp_path / "data"
    for path in (own / "ltree.so", tmp_path / "more" / "mine.so", data / "here" / "x.so"):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    place = LibraryPath(own, f"$libdir:{tmp_path}/more", data)
    there = ("$libdir/ltree", "ltree", "mine", "mine.so", "here/x", f"{own}/ltree.so")
    assert find_missing_libraries({"shop": there}, place) == []
    gone = find_missing_libraries({"shop": ("$libdir/ip4r", "$libdir/mine"), "till": ("$libdir/ip4r",)}, place)
    assert gone == ["ip4r (shop)", "mine (shop)"]
    since_18 = LibraryPath(own, place.path, data, searches_for_all=True)
    assert find_missing_libraries({"shop": ("$libdir/mine",)}, since_18) == []


def test_settings_are_told_apart_without_their_values() -> None:
    one = setting_digests(CONFIG, [("Work_Mem", "64MB"), ("archive_command", "secret"), ("port", "1")])
    same = setting_digests(CONFIG, [("archive_command", "secret"), ("work_mem", "65536kB"), ("port", "2")])
    other = setting_digests(CONFIG, [("archive_command", "Secret"), ("work_mem", "64MB")])
    assert one == same, "a size in another unit is the same, and a port is ours"
    assert set(one) ^ set(other) == {one[0], other[0]}
    assert not any("secret" in each for each in one)


def test_of_very_many_settings_the_rest_is_told_as_one() -> None:
    many = [(f"app.s{number:03}", "1") for number in range(200)]
    changed = [*many[:-1], ("app.s199", "2")]
    assert len(setting_digests(CONFIG, many)) == 41
    assert set(setting_digests(CONFIG, many)) ^ set(setting_digests(CONFIG, changed))


def test_a_setting_of_this_machine_is_never_among_the_rest() -> None:
    many = [(f"app.s{number:03}", "1") for number in range(200)]
    one, other = (
        set(setting_digests(CONFIG, [*many, ("recovery_init_sync_method", each)])) for each in ("fsync", "syncfs")
    )
    assert {each.partition("=")[0] for each in one ^ other} == {"recovery_init_sync_method"}
