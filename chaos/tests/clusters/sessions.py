"""One test for each kind of session state. It must last as long as its session, and reach no other one.

Usage: sessions.py DIRECTORY_OF_PSQL URI    The role owns the database, and is a member of the role sessions_reader.
"""

import concurrent.futures
import io
import select
import subprocess
import sys
import time
import unittest

import psycopg2
from psycopg2 import errors

TIMEOUT = 60
# The printed limit for a login is too short for a machine that runs many clusters.
PROGRAMS, URI = sys.argv[1], f"{sys.argv[2]}&connect_timeout={TIMEOUT}"


def ask(session, statement):
    """Runs a statement as a transaction, and returns the first value of its result."""
    with session.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchone()[0] if cursor.description else None


class Session(unittest.TestCase):
    def connect(self, **options):
        session = psycopg2.connect(URI, **options)
        session.autocommit = True
        self.addCleanup(session.close)
        return session

    def setUp(self):
        self.own, self.other = self.connect(), self.connect()

    def until(self, statement):
        end = time.monotonic() + TIMEOUT
        while not ask(self.other, statement):
            self.assertLess(time.monotonic(), end, statement)
            time.sleep(0.02)

    def assert_private(self, change, question, changed):
        """Only the session that has made the change sees it: neither one that is open nor one that comes after it."""
        before = ask(self.other, question)
        self.assertNotEqual(before, changed)
        ask(self.own, change)
        self.assertEqual([ask(it, question) for it in [self.other, self.own]], [before, changed])
        self.own.close()
        self.assertEqual(ask(self.connect(), question), before)

    def test_it_is_on_the_primary_and_encrypted(self):
        self.assertFalse(ask(self.own, "select pg_is_in_recovery()"))
        self.assertTrue(self.own.info.ssl_in_use)

    def test_setting(self):
        self.assert_private("set synchronous_commit = off", "show synchronous_commit", "off")

    def test_setting_of_the_application(self):
        self.assert_private("set app.tenant = a", "select coalesce(current_setting('app.tenant', true), '')", "a")

    def test_role(self):
        self.assert_private("set role sessions_reader", "select current_user", "sessions_reader")

    def test_temporary_table(self):
        self.assert_private("create temporary table cart ()", "select to_regclass('cart') is not null", True)

    def test_prepared_statement(self):
        for session, number in [(self.own, 1), (self.other, 2)]:
            ask(session, f"prepare number as select {number}")
        self.assertEqual([ask(it, "execute number") for it in [self.own, self.other]], [1, 2])
        self.own.close()
        self.assertRaises(errors.InvalidSqlStatementName, ask, self.connect(), "execute number")

    def test_advisory_lock(self):
        self.assertEqual([ask(it, "select pg_try_advisory_lock(1)") for it in [self.own, self.other]], [True, False])
        self.own.close()
        self.until("select pg_try_advisory_xact_lock(1)")

    def test_listen(self):
        self.assertIsNone(ask(self.own, "listen orders"))
        ask(self.other, "notify orders, 'new'")
        while not self.own.notifies:
            self.assertTrue(select.select([self.own], [], [], TIMEOUT)[0], "no notification")
            self.own.poll()
        self.assertEqual([it.payload for it in self.own.notifies], ["new"])
        self.own.close()
        self.assertEqual(ask(self.connect(), "select count(*) from pg_listening_channels()"), 0)

    def test_cursor_with_hold(self):
        ask(self.own, "declare numbers cursor with hold for select generate_series(1, 2)")
        self.assertEqual(ask(self.own, "fetch numbers"), 1)
        self.assertRaises(errors.InvalidCursorName, ask, self.other, "fetch numbers")
        self.assertEqual(ask(self.own, "fetch numbers"), 2)

    def test_last_value_of_a_sequence(self):
        ask(self.own, "drop sequence if exists tickets; create sequence tickets")
        self.assertEqual([ask(it, "select nextval('tickets')") for it in [self.own, self.other]], [1, 2])
        self.assertEqual(ask(self.own, "select lastval()"), 1)

    def test_startup_parameters(self):
        session = self.connect(application_name="till", client_encoding="LATIN1")
        for name, value in [("application_name", "till"), ("client_encoding", "LATIN1")]:
            self.assertEqual([ask(it, f"show {name}") == value for it in [self.other, session]], [False, True])

    def test_startup_options(self):
        try:
            session = self.connect(options="-c default_transaction_read_only=on")
        except psycopg2.OperationalError as error:
            # PgBouncer cannot pass them on. It must not drop them in silence.
            self.assertEqual(self.own.info.port, 6432, error)
            self.assertIn("unsupported startup parameter", str(error))
        else:
            self.assertEqual([ask(it, "show transaction_read_only") for it in [self.other, session]], ["off", "on"])

    def test_cancel(self):
        with concurrent.futures.ThreadPoolExecutor() as threads:
            statement = threads.submit(ask, self.own, f"select pg_sleep({TIMEOUT})")
            self.until("select count(*) from pg_stat_activity where wait_event = 'PgSleep'")
            self.own.cancel()
            self.assertRaises(errors.QueryCanceled, statement.result)
        self.assertEqual(ask(self.own, "select 1"), 1)

    def test_copy(self):
        rows, copied = "".join(f"{number}\n" for number in range(100_000)), io.StringIO()
        ask(self.own, "create temporary table numbers (number int)")
        self.own.cursor().copy_expert("copy numbers from stdin", io.StringIO(rows))
        self.own.cursor().copy_expert("copy numbers to stdout", copied)
        self.assertTrue(copied.getvalue() == rows)

    def test_loaded_dump(self):
        """A dump empties the search_path of its session."""
        ask(self.own, "drop table if exists orders; create table orders as select 7 as id")
        dump = subprocess.check_output([f"{PROGRAMS}/pg_dump", "--table=orders", URI])
        ask(self.own, "drop table orders")
        subprocess.check_output([f"{PROGRAMS}/psql", "-X", "--set=ON_ERROR_STOP=1", URI], input=dump)
        self.assertEqual([ask(it, "select id from orders") for it in [self.other, self.connect()]], [7, 7])


unittest.main(argv=sys.argv[:1])
