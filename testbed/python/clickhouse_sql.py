"""Runs each line of the input, a JSON string, in an embedded ClickHouse."""

import json
import sys

from chdb.session import Session


def text(value: object) -> str:
    """Formats a value as input for PostgreSQL."""
    if isinstance(value, list):
        return "{" + ",".join(map(text, value)) + "}"
    return "null" if value is None else str(value)


def run(session: Session, statement: str) -> dict[str, str]:
    """Returns the rows or the error, as Serde represents a Result."""
    try:
        lines = str(session.query(statement, "JSONCompactEachRow")).splitlines()
    except RuntimeError as error:
        # chDB reports this for every Kafka table, although the table then works.
        if "ENGINE = Kafka" in statement and "Shutdown was called" in str(error):
            return {"Ok": ""}
        return {"Err": str(error)}
    rows = (json.loads(line, parse_float=str) for line in lines)
    return {"Ok": "".join("\t".join(map(text, row)) + "\n" for row in rows)}


def main() -> None:
    session = Session(sys.argv[1])
    for line in sys.stdin:
        print(json.dumps(run(session, json.loads(line))), flush=True)


main()
