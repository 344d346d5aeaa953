"""The command `flask` imports this application, and with it the package, after it has started."""

import click
import flask
from writing import begin, in_thread, write

app = flask.Flask(__name__)


@click.command
def seed():
    begin()
    assert write()
    assert not in_thread(write)


app.cli.add_command(seed)

if __name__ == "__main__":
    import os
    import sys

    os.execv(sys.executable, [sys.executable, "-m", "flask", "--app", __file__, "seed"])
