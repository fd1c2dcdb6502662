"""A Procrastinate application in which every other job fails."""

import procrastinate


def check(number: int) -> None:
    if number % 2:
        raise ValueError(f"{number} is odd")


app: procrastinate.App = procrastinate.App(connector=procrastinate.PsycopgConnector())
app.task(name="check")(check)
