"""Parsing flightmode.toml: a valid file is read, and each mistake is reported with its line."""

import contextlib
import json
import tomllib
from pathlib import Path

import pytest
import tomlkit
from hypothesis import given, settings
from hypothesis import strategies as st

from flightmode.config import Config, etcd_endpoints, locations_of, parse_config, policy_of
from flightmode.config.derived.derived_values import api_url, client_hba_lines, primary_lookup_urls
from flightmode.config.rules.validation_rules import RULES, Rule
from flightmode.config.text.line_numbers import index_toml_lines
from flightmode.errors import ConfigInvalid
from flightmode.model.cluster.member import ClusterNode, NodeKind
from flightmode.model.cluster.policy import Policy
from flightmode.model.postgres.reserved_parameters import RESERVED_PARAMETERS
from flightmode.postgres.settings import PostgresConfig, ReplicationSettings, render_conf
from tests.unit.config.parsing_setup import GOOD, changed, problems


def test_a_short_file_is_enough() -> None:
    config = parse_config(GOOD)
    assert config.cluster.postgres_major == 15
    assert config.nodes["wit"].kind is NodeKind.WITNESS
    assert config.timing.ttl_s == 5.0


def test_the_policy_has_every_node_and_the_default_times() -> None:
    nodes = (
        ClusterNode("ams", NodeKind.DATABASE, "10.0.0.1"),
        ClusterNode("fra", NodeKind.DATABASE, "10.0.0.2", postgres_port=5433),
        ClusterNode("wit", NodeKind.WITNESS, "fd00::3"),
    )
    assert policy_of(parse_config(GOOD)) == Policy(nodes, bootstrap="ams", pg_major=15, wait_for_witness=True)


def test_the_policy_takes_every_time_and_guard_of_the_file() -> None:
    text = changed(timing={"ttl_s": 9, "stop_patience_s": 3.5}, guards={"crashes_max": 7})
    policy = policy_of(parse_config(text))
    assert (policy.ttl_s, policy.stop_patience_s, policy.crashes_max) == (9.0, 3.5, 7)


def test_the_bootstrap_node_can_be_named() -> None:
    assert policy_of(parse_config(changed(cluster={"bootstrap": "fra"}))).bootstrap == "fra"


def test_addresses_are_urls_also_for_ipv6() -> None:
    config = parse_config(GOOD)
    assert etcd_endpoints(config)[2] == "https://[fd00::3]:2379"
    assert api_url(config, "ams") == "https://10.0.0.1:8008"


def test_a_proxy_asks_the_witness_first_and_never_etcd() -> None:
    """The witness survives the loss of the primary's machine."""
    config = parse_config(GOOD)
    first, *others = primary_lookup_urls(config)
    assert first == "https://[fd00::3]:8008"
    assert others == [api_url(config, name) for name in ("ams", "fra")]


def test_relative_paths_count_from_the_file_and_name_the_node() -> None:
    text = changed(postgres={"data_dir": "data/{node}"}, tls={"directory": "/etc/x/{node}"})
    here = locations_of(parse_config(text, base=Path("/srv/demo")), "fra")
    assert here.data_dir == Path("/srv/demo/data/fra")
    assert here.tls_dir == Path("/etc/x/fra")


def test_a_config_cannot_be_changed() -> None:
    with pytest.raises(ValueError, match="frozen"):
        parse_config(GOOD).timing.ttl_s = 3  # type: ignore[misc]


def test_an_unknown_key_is_named_with_its_place_and_the_nearest_key() -> None:
    (found,) = problems(GOOD + "[timing]\ntll_s = 3\n")
    assert found == "timing.tll_s (line 13): unknown key; did you mean timing.ttl_s?"


def test_an_unknown_key_that_resembles_none_lists_the_known_ones() -> None:
    (found,) = problems(GOOD + "[guards]\nzzz = 3\n")
    assert "valid keys: crashes_max, crash_window_s, disk_floor" in found


def test_an_unknown_key_of_a_node_is_found() -> None:
    (found,) = problems(GOOD.replace("postgres_port", "postgres_prot"))
    assert "nodes.fra.postgres_prot (line 8)" in found
    assert "nodes.fra.postgres_port?" in found


@pytest.mark.parametrize(
    ("table", "key", "value", "sentence"),
    [
        ("timing", "ttl_s", 0.5, "found 0.5, must be a number from 1 to 60"),
        ("timing", "ttl_s", "5", 'found "5", must be a number from 1 to 60'),
        ("timing", "ttl_s", True, "found true, must be a number from 1 to 60"),
        ("guards", "crashes_max", 1.5, "found 1.5, must be a whole number from 0 to 100"),
        ("postgres", "tls", "yes", 'found "yes", must be true or false'),
        ("postgres", "data_dir", 3, "found 3, must be a path"),
        ("postgres", "hba", "all", 'found "all", must be a list of tables'),
        ("cluster", "name", "Main X", "must be lower-case letters, digits, - and _"),
        ("cluster", "postgres_major", 13, "found 13, must be a whole number from 14 to 19"),
        ("tls", "directory", ["a"], 'found ["a"], must be a path'),
    ],
)
def test_a_wrong_value_is_said_with_what_is_allowed(table: str, key: str, value: object, sentence: str) -> None:
    (found,) = problems(changed(**{table: {key: value}}))
    assert found.startswith(f"{table}.{key} (line ")
    assert sentence in found


def test_a_missing_setting_is_said_with_what_it_must_be() -> None:
    (found,) = problems(GOOD.replace('name = "main"', ""))
    assert found.startswith("cluster.name (line 1): missing; it must be lower-case letters")


def test_all_mistakes_are_listed_at_once_in_the_order_of_the_file() -> None:
    text = GOOD.replace('"main"', "3") + "[timing]\nttl_s = 0\n[zap]\n[guards]\ndisk_floor = 2\n"
    found = problems(text)
    assert [each.split()[0] for each in found] == [
        "cluster.name",
        "timing.ttl_s",
        "zap",
        "guards.disk_floor",
    ]


def test_a_parameter_is_a_text_a_number_or_a_switch() -> None:
    given_values = {"shared_buffers": "1GB", "max_connections": 90, "jit": False, "a.b": 1.5}
    config = parse_config(changed(postgres={"parameters": given_values}))
    assert config.postgres.parameters == given_values
    (found,) = problems(changed(postgres={"parameters": {"jit": [1]}}))
    assert "found [1], must be a string, a number, true or false" in found


@pytest.mark.parametrize("text", ["x", "= 3", "[a", "a = 1979-01-01", "\0", "a = nan", "[[cluster]]"])
def test_what_is_no_configuration_is_the_one_error(text: str) -> None:
    assert problems(text)


@pytest.mark.parametrize("depth", [20, 300, 2000])
@pytest.mark.parametrize("line", ["deep{dots} = 1", "[deep{dots}]", "[[deep{dots}]]"])
def test_a_key_with_endless_dots_is_named_with_its_line(line: str, depth: int) -> None:
    text = "\n" + line.format(dots=".a" * depth)
    expected = r"deep \(line 2\): nested too deeply"
    try:
        tomllib.loads(text)
    except RecursionError:
        # Newer versions of Python refuse the deepest keys themselves.
        expected = "levels deep at line 2 "
    with pytest.raises(ConfigInvalid, match=expected):
        parse_config(text)


def test_a_file_that_is_not_toml_says_where() -> None:
    (found,) = problems('[cluster]\nname = "main\n')
    assert "not valid TOML" in found
    assert "line 2" in found


def test_a_pasted_table_that_the_file_already_has_names_both_lines() -> None:
    (found,) = problems('[backup]\n#kind = "s3"\n[[proxy.hba]]\n[[proxy.hba]]\n[backup]\nkind = "s3"\n')
    assert found.startswith("backup (line 5): the file already has [backup] in line 1: move these settings there")


@settings(max_examples=200)
@given(st.text())
@pytest.mark.slow
def test_any_text_is_the_one_error(text: str) -> None:
    with pytest.raises(ConfigInvalid):
        parse_config(text)


tables = st.sampled_from(list(Config.model_fields))
values = st.recursive(
    st.none() | st.booleans() | st.integers(-9, 9) | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=5), inner),
    max_leaves=5,
).filter(lambda value: value is not None)


@pytest.mark.slow
@settings(max_examples=100)
@given(table=tables, value=st.dictionaries(st.sampled_from(["name", "ttl_s", "hba"]), values))
def test_any_table_is_accepted_or_the_one_error(table: str, value: dict[str, object]) -> None:
    document = tomlkit.parse(GOOD).unwrap()
    document[table] = value
    try:
        text = tomlkit.dumps(document)
    except ValueError, TypeError:  # TOML can't represent this value
        return
    with contextlib.suppress(ConfigInvalid):
        assert isinstance(parse_config(text), Config)


# ------------------------------------------------------------------------- rules across settings


RULE_BREAKERS = {
    "check_three_voters": GOOD + '[nodes.two]\nhost = "::4"\n',
    "check_node_names": GOOD.replace("nodes.fra", "nodes.Fra-1"),
    "check_website_urls": GOOD + '\n[websites.shop]\nurl = "https://shop.example:80a/"\n',
    "check_table_names": GOOD + "\n[people.'../jo']\n",
    "check_domain_expiry_dates": GOOD
    + '\n[dependencies.shop]\nurl = "https://shop.example"\ndomain_ends = "2027-02-31"\n',
    "check_token_expiry_dates": GOOD + '\n[people.jo]\ntoken_ends = "2027-02-31"\n',
    "check_node_hosts_are_ips": GOOD.replace("10.0.0.2", "fra.example.com"),
    "check_port_conflicts": GOOD.replace("10.0.0.2", "10.0.0.1"),
    "check_bootstrap_node": changed(cluster={"bootstrap": "wit"}),
    "check_renewals_fit_ttl": changed(timing={"renew_every_s": 2.5, "suspect_after_s": 0}),
    "check_standby_silent_timeout": changed(timing={"standby_silent_s": 6}),
    "check_flap_delay": changed(timing={"stable_after_flap_s": 0.1}),
    "check_member_fresh_minimum": changed(timing={"member_fresh_s": 1}),
    "check_suspect_after_minimum": changed(timing={"suspect_after_s": 0.5}),
    "check_hang_after_minimum": changed(timing={"hang_after_s": 1}),
    "check_switchover_settle_time": changed(timing={"settle_s": 6}),
    "check_parameter_names": changed(postgres={"parameters": {"synchronous_commit": "off"}}),
    "check_extension_names": changed(postgres={"extensions": ["pgvector"]}),
    "check_single_line_values": changed(postgres={"parameters": {"work_mem": "1MB'\nfsync = off"}}),
    "check_postgres_hba_rules": changed(postgres={"hba": [{"type": "host"}]}),
    "check_postgres_not_root": changed(postgres={"user": "root"}),
    "check_client_networks": changed(provision={"clients": ["10.0.0.0/33"]}),
    "check_floating_settings": changed(entry={"floating": {"hook": "bird"}}),
    "job_problems": changed(jobs={"mail": {"schedule": "0 3 * * *", "command": "true"}}),
    "drill_problems": changed(drills={"kinds": ["alert"]}),
    "status_page_problems": changed(status_page={"bucket": "status"}),
    "find_uploads_problems": changed(uploads={"bucket": "files", "endpoint": "s3.example.org"}),
    "check_cache_settings": changed(cache={"port": 6400}),
    "check_database_settings": changed(databases={"shop": {"owner": "postgres"}}),
    "check_backup_settings": changed(backup={"kind": "s3"}),
    "check_app_machines_distinct": changed(provision={"apps": {"web": {"host": "10.0.0.1"}}}),
    "check_pool_size_per_shard": changed(proxy={"shards": 4, "pool_size": 3}),
    "check_proxy_tls_and_access": changed(proxy={"host": "0.0.0.0"}),
    "check_proxy_hba_syntax": changed(proxy={"hba": [{"address": "10.0.0/8"}]}),
    "check_min_pool_size": changed(proxy={"min_pool_size": 3, "pool_size": 2}),
}


def test_every_rule_has_a_file_that_breaks_it() -> None:
    assert {rule.__name__ for rule in RULES} == set(RULE_BREAKERS)


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_a_broken_rule_is_said_and_no_other(rule: Rule) -> None:
    text = RULE_BREAKERS[rule.__name__]
    data = json.dumps(tomlkit.parse(text).unwrap())
    unchecked = Config.model_validate_json(data, context={"base": None})
    assert [each for each in RULES if list(each(unchecked))] == [rule]
    said = "\n".join(problems(text))
    assert all(problem.text in said for problem in rule(unchecked))


def test_an_application_s_host_can_not_have_the_operator_s_name() -> None:
    """Its certificate would authorize the commands that change the cluster."""
    (problem,) = problems(changed(provision={"apps": {"operator": {"host": "10.0.0.9"}}}))
    assert "provision.apps.operator" in problem


@pytest.mark.parametrize("host", ["fra.example.com", "localhost", "10.0.0", "10.0.0.256", "10.0.0.02", "::", "0.0.0.0"])
def test_a_node_s_name_on_the_network_is_refused_for_etcd_could_not_listen_at_it(host: str) -> None:
    (found,) = problems(GOOD.replace("10.0.0.2", host))
    assert found.startswith(f'nodes.fra.host (line 7): found "{host}", must be an IP address')
    assert f"`getent hosts {host}`" in found
    assert parse_config(changed(provision={"apps": {"web": {"host": "web.example.com"}}}))


def test_ports_that_clash_name_each_other() -> None:
    clash = GOOD.replace('"10.0.0.2"', '"10.0.0.1"\napi_port = 9\nheartbeat_port = 11\netcd_client_port = 10')
    (found,) = problems(clash)
    assert found.startswith("nodes.fra.etcd_peer_port")
    assert "already taken by nodes.ams.etcd_peer_port" in found


def test_two_nodes_are_not_enough() -> None:
    (found,) = problems(GOOD[: GOOD.index("[nodes.wit]")])
    assert "found 2 database nodes and 0 witnesses" in found


def test_three_database_nodes_need_no_witness() -> None:
    assert parse_config(GOOD.replace('kind = "witness"', "")).nodes["wit"].kind is NodeKind.DATABASE


def test_a_rule_for_tls_never_matches_without_tls() -> None:
    hba = [{"address": "all"}]
    assert parse_config(changed(postgres={"hba": hba}))
    (found,) = problems(changed(postgres={"hba": hba, "tls": False}))
    assert "never matches" in found


@pytest.mark.parametrize("address", ["all", "10.0.0.0/8", "10.1.2.3", "::1", "fd00::/8", "10.1.2.3/8"])
def test_an_address_that_the_proxy_understands_is_taken(address: str) -> None:
    assert parse_config(changed(proxy={"hba": [{"address": address, "method": "reject"}]}))


@pytest.mark.parametrize(
    "address",
    ["", "10.0.0.0/33", "10.0.0.0/", "10.0.0.0/255.0.0.0", "samenet", "fe80::1%eth0", "h"],
)
def test_a_typo_in_a_rule_that_rejects_is_said_for_the_next_rule_would_admit(address: str) -> None:
    rules = [{"address": address, "method": "reject"}, {"address": "all"}]
    (found,) = problems(changed(proxy={"hba": rules}))
    assert found.startswith("proxy.hba.0.address")


@pytest.mark.parametrize(("key", "names"), [("user", "ada, +contractors"), ("database", "sameuser"), ("user", "/^c")])
def test_a_group_in_a_rule_of_the_proxy_is_refused_for_it_would_fit_nobody(key: str, names: str) -> None:
    rules = [{key: names, "method": "reject"}, {"address": "all"}]
    (found,) = problems(changed(proxy={"hba": rules}))
    assert found.startswith(f"proxy.hba.0.{key}")


# ------------------------------------------------------------------------- line numbers


def test_lines_are_found_in_tables_lists_and_dotted_keys() -> None:
    text = "a.b = 1\n[c.d]\n# x = 3\ny = '''\n'''\n[[e.f]]\ng = 1\n[[e.f]]\ng = 2\n"
    numbers = index_toml_lines(text)
    assert numbers[("a", "b")] == 1
    assert numbers[("c", "d", "y")] == 4
    assert numbers[("e", "f", 1, "g")] == 9


def test_a_mistake_in_a_rule_is_reported_at_its_own_line() -> None:
    rules = '[[postgres.hba]]\naddress = "all"\n[[postgres.hba]]\ntype = "local"\naddress = "all"\n'
    (found,) = problems(GOOD + rules)
    assert found.startswith("postgres.hba.1.address (line 16)")


@pytest.mark.slow
@given(st.text())
def test_lines_of_any_text_can_be_asked_for(text: str) -> None:
    assert all(number >= 1 for number in index_toml_lines(text).values())


def test_every_setting_that_flightmode_makes_is_refused_to_users() -> None:
    text = render_conf(
        PostgresConfig(
            name="ams",
            host="10.0.0.1",
            port=5432,
            data_dir=Path("/d"),
            bin_dir=Path("/b"),
            socket_dir=Path("/s"),
            secrets_dir=Path("/p"),
            log=Path("/l"),
            tls_dir=Path("/t"),
            peers=(),
            parameters=(),
            hba=(),
            user="postgres",
            uid=1,
            gid=1,
            pg_major=15,
        ),
        ReplicationSettings(None, ()),
        256,
    )
    ours = {line.partition(" =")[0] for line in text.splitlines() if " = " in line}
    free = {"wal_level", "max_wal_senders", "max_replication_slots", "wal_keep_size"}
    free |= {"track_commit_timestamp", "log_line_prefix"}
    assert ours - free <= RESERVED_PARAMETERS
    assert free & RESERVED_PARAMETERS == set()


@pytest.mark.parametrize(("level", "right"), [("logical", True), ("minimal", False)])
def test_a_standby_can_follow_with_the_wal_level(level: str, right: bool) -> None:
    text = changed(postgres={"parameters": {"wal_level": level}})
    if right:
        assert parse_config(text)
    else:
        assert 'must be "replica" or "logical"' in problems(text)[0]


def test_proxies_may_log_in_from_the_applications_machines_and_from_database_nodes() -> None:
    rule = {"database": "shop", "user": "shop", "address": "10.1.0.0/16"}
    text = changed(provision={"apps": {"web": {"host": "10.0.0.9"}}}, postgres={"hba": [rule]})
    assert client_hba_lines(parse_config(text)) == (
        "hostssl shop shop 10.1.0.0/16 scram-sha-256",
        "hostssl all all 10.0.0.9/32 scram-sha-256",
        "hostssl all all 10.0.0.1/32 scram-sha-256",
        "hostssl all all 10.0.0.2/32 scram-sha-256",
    )


def test_the_hint_quotes_the_path_of_an_invalid_file() -> None:
    with pytest.raises(ConfigInvalid) as raised:
        parse_config("[cluster]", name="/home/ann/My Shop/flightmode.toml")
    assert raised.value.hint_text == "sensible-editor '/home/ann/My Shop/flightmode.toml'"
