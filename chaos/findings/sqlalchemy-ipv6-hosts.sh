#!/bin/bash
# SQLAlchemy takes several PostgreSQL servers as "?host=HOST:PORT&host=HOST:PORT". If one of them is an IPv6
# address in brackets, it gives the driver a wrong host and no port for it, and reports no error.
#
# Seen with SQLAlchemy 2.1.10: 10.0.0.1:5432 and [fd00::2]:5433 become host='10.0.0.1,[fd00' port='5432,'.
# Writes work until the failover to the second server.
#
# For you: write the hosts and the ports as two lists. matriarchctl connection-string does that.
set -u
dir=$(mktemp -d) || exit 2
trap 'rm -rf "$dir"' EXIT
python3 -m venv "$dir" && "$dir/bin/pip" install -q SQLAlchemy==2.1.10 >&2 || exit 2
"$dir/bin/python" - <<'END'
import sqlalchemy
from sqlalchemy.dialects.postgresql.psycopg import PGDialect_psycopg


def servers(query):
    url = sqlalchemy.make_url("postgresql+psycopg://app@/shop?" + query)
    arguments = PGDialect_psycopg().create_connect_args(url)[1]
    print(query, "->", arguments)
    return arguments["host"], arguments["port"]


print("SQLAlchemy", sqlalchemy.__version__)
assert servers("host=10.0.0.1:5432&host=[fd00::2]:5433") == ("10.0.0.1,[fd00", "5432,")
assert servers("host=10.0.0.1,fd00::2&port=5432,5433") == ("10.0.0.1,fd00::2", "5432,5433")
END
