"""The setup that `test_dump_text.py` shares with other tests."""


def build_entry(kind: str, name: str, statement: str) -> str:
    title = "Data for Name" if kind.endswith("DATA") else "Name"
    return f"--\n-- {title}: {name}; Type: {kind}; Schema: public; Owner: -\n--\n\n{statement}\n\n\n"


def build_dump(*entries: str, key: str = "a") -> bytes:
    start = f"\\restrict {key}\nSELECT pg_catalog.set_config('search_path', '', false);\n\n"
    end = f"--\n-- PostgreSQL database dump complete\n--\n\n\\unrestrict {key}\n"
    return "".join((start, *entries, end)).encode()
