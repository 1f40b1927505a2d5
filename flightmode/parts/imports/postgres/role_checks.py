"""Decides whether our owner will get the answers that the application's role gets now.  Pure."""

from collections.abc import Iterator

from flightmode.config.rules.database_owner_rules import is_valid_owner_name
from flightmode.parts.imports.postgres.fact_types import ImportRequest, SourceFacts, TargetFacts, format_name_list
from flightmode.parts.imports.postgres.search_path_dependents import find_current_role_users, list_identifiers
from flightmode.parts.imports.postgres.search_path_parsing import USER


def find_role_obstacles(theirs: SourceFacts, ours: TargetFacts, request: ImportRequest) -> Iterator[str]:
    """Yield each way in which the change of roles would change an answer, with its remedy."""
    role, owner = theirs.role.name, request.owner
    if role and role != owner:
        if found := find_current_role_users(theirs.definitions):
            yield (
                f"These objects ask for the current role, which is {role} there and {owner} here: "
                f"{format_name_list(found)}. {_format_owner_advice(role, request)}"
            )
        is_ambiguous = role in theirs.schemas or owner in theirs.schemas
        found = [str(each) for each in theirs.definitions if USER in each.text]
        if is_ambiguous and found:
            yield (
                f'These objects have "$user" in a search_path, which is the schema {role} there '
                f"and {owner} here: {format_name_list(found)}. {_format_owner_advice(role, request)}"
            )
    yield from _find_row_security_obstacles(theirs, ours, request)


def _format_owner_advice(role: str, request: ImportRequest) -> str:
    otherwise = "change them on the source, so that they don't depend on the role's name."
    if not is_valid_owner_name(role):
        return otherwise.capitalize()
    return (
        f'Set databases.{request.database}.owner = "{role}" in flightmode.toml, and run '
        f"`flightmode provision`. Or {otherwise}"
    )


def _find_row_security_obstacles(theirs: SourceFacts, ours: TargetFacts, request: ImportRequest) -> Iterator[str]:
    role, owner = theirs.role, request.owner
    forced = [each for each in theirs.tables if each.has_row_security and each.is_forced]
    if role.restricted:
        yield (
            f"Row security restricts {role.name} in {format_name_list(role.restricted)}, but {owner} will "
            "own these tables. Run ALTER TABLE … FORCE ROW LEVEL SECURITY on the source."
        )
    if forced and role.bypasses != ours.owner_bypasses:
        otherwise = (
            f" If {role.name} has BYPASSRLS only for the import, take it back, and import as a "
            f"new role: CREATE ROLE … LOGIN BYPASSRLS IN ROLE {role.name}."
        )
        yield (
            f"Only one of {role.name} there and {owner} here bypasses the row security of "
            f"{format_name_list(forced)}. Run ALTER ROLE … {'' if role.bypasses else 'NO'}BYPASSRLS for "
            f"{owner} in `flightmode psql --superuser`, or make the application's role the owner."
            + (otherwise if role.bypasses and role.is_login else "")
        )
    differing = [each for each in role.policies if each.applies == {*each.roles}.isdisjoint(ours.owner_roles)]
    if differing:
        yield (
            f"These policies apply to only one of {role.name} there and {owner} here: "
            f"{format_name_list(differing)}. Set databases.{request.database}.owner in flightmode.toml to "
            f"the name of your application's role. Or give {owner} the same memberships with GRANT."
        )
    names = {each.name for each in forced}
    if borrowed := [
        each
        for each in theirs.definitions
        if each.runs_as not in (None, role.name)
        and (each.runs_as in role.others_that_bypass or role.policies)
        and not names.isdisjoint(list_identifiers(each.text))
    ]:
        yield (
            f"These objects read tables with row security as another role than {role.name}: "
            f"{format_name_list(borrowed)}. Here they would run as {owner}, and see other rows. "
            f"Give them to {role.name} on the source, or leave their schema out."
        )


def list_role_notes(theirs: SourceFacts, request: ImportRequest) -> Iterator[str]:
    """Yield what the operator must judge, because the catalogs don't tell."""
    role, owner = theirs.role, request.owner
    if role.name and theirs.other_roles:
        yield (
            f"{owner} gets the settings and the answers of the source's role {role.name}. If your "
            f"application has another role, write its name into databases.{request.database}.owner."
        )
