"""Which certificate a command presents."""

from pathlib import Path

from flightmode.operations.local.config_file import locate_operator_cert


def test_a_cluster_s_directory_on_the_witness_uses_the_operator_s(tmp_path: Path) -> None:
    of_node, own = tmp_path / "etc" / "tls", tmp_path / "cluster" / "operator"
    for path in (of_node / "node.crt", own / "client.crt"):
        path.parent.mkdir(parents=True)
        path.touch()
    toml = own.with_name("flightmode.toml")
    assert locate_operator_cert(None, of_node, toml) == (own, "client")
    assert locate_operator_cert(of_node, of_node, toml) == (of_node, "node")
    assert locate_operator_cert(None, of_node, of_node.with_name("flightmode.toml")) == (
        of_node,
        "node",
    )
