"""A variable gets a value only if the project shows what it means.  Otherwise the gap is named."""

import pytest

from tests.unit.parts.app.project.draft.shapes import draft_image, said

NESTED = """
class Store(BaseModel):
    hostname: str = "localhost"
    port: int = 5432
    password: SecretStr
class Keys(BaseModel):
    jwt_secret_key: str = "weak"
    allowed_hosts: list[str] = []
class Partner(BaseModel):
    secret_key: str
    allowed_hosts: list[str] = []
    backup: "Partner | None" = None
class Shared(BaseSettings):
    model_config = SettingsConfigDict(env_nested_delimiter="__")
class Settings(Shared, BaseSettings):
    database: Store = Field(default_factory=Store)
    security: Keys = Keys()
    payments: Partner
"""


def test_nested_settings_of_pydantic_have_a_variable_for_each_field() -> None:
    draft = draft_image({"conf.py": NESTED})
    assert draft.environment == {
        "DATABASE__HOSTNAME": "{database.host}",
        "DATABASE__PORT": "{database.port}",
        "DATABASE__PASSWORD": "{database.password}",
        "SECURITY__ALLOWED_HOSTS": '["a.test"]',
    }
    assert (draft.generated, draft.needed) == (["SECURITY__JWT_SECRET_KEY"], ["PAYMENTS__SECRET_KEY"])


@pytest.mark.parametrize(("code", "is_named"), [("", True), ('URL = os.environ["DATABASE_URL"]', False)])
def test_a_database_whose_variables_are_unknown_is_named(code: str, is_named: bool) -> None:
    draft = draft_image({"requirements.txt": "asyncpg", "conf.py": code})
    assert ("the address of the database" in said(draft)) == is_named


@pytest.mark.parametrize(
    ("code", "value"),
    [
        ('if KIND == "sqlite3":\n    pass\nelif KIND == "postgres":\n    pass', "postgres"),
        ('if KIND.lower() in ("pg", "postgresql"):\n    pass', "postgresql"),
        ('MODULE = f"django.db.backends.{KIND}"', "postgresql"),
        ("MODULE = ENGINES[KIND]", None),
    ],
)
def test_the_engine_is_spelled_as_the_code_expects(code: str, value: str | None) -> None:
    draft = draft_image({"conf.py": f'KIND = os.getenv("DB_ENGINE", "sqlite3")\nH = os.getenv("DB_HOST")\n{code}'})
    assert (draft.environment.get("DB_ENGINE"), "DB_ENGINE" in said(draft)) == (value, value is None)


@pytest.mark.parametrize(
    "other",
    ['HOOK_ALLOWED_HOSTS = env("HOOK_ALLOWED_HOSTS", "")', 'HOOKS = {"ALLOWED_HOSTS": env("HOOK_ALLOWED_HOSTS", "")}'],
)
def test_only_the_sites_own_list_of_hosts_gets_its_domains(other: str) -> None:
    draft = draft_image({"conf.py": f'ALLOWED_HOSTS = env("HATS_ALLOWED_HOSTS")\n{other}'})
    assert (draft.environment, said(draft)) == ({"HATS_ALLOWED_HOSTS": "a.test"}, "")
    draft = draft_image({"conf.py": other})
    assert (draft.environment, "your domains in HOOK_ALLOWED_HOSTS" in said(draft)) == ({}, True)


def test_the_keys_of_a_wsgi_request_are_no_variables() -> None:
    code = """
def wrap(environ, start_response):
    return environ["PATH_INFO"], environ.get("HTTP_X_TEAM"), os.environ.get("HTTP_PROXY")
def view():
    return request.environ["REMOTE_ADDR"], environ.get("REQUEST_LIMIT")
"""
    assert draft_image({"conf.py": code}).optional == ["HTTP_PROXY", "REQUEST_LIMIT"]
