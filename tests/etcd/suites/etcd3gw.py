"""Runs the tests that come with etcd3gw, OpenStack's client of the JSON gateway."""

import os
import unittest

from harness.scenario import Options, check, main
from options import parser
from store import start_store

TESTS = 23


def scenario(options: Options) -> None:
    store = start_store(options)
    os.environ.update(TOOZ_TEST_HTTP_URL=store.urls[-1], TOOZ_TEST_ETCD_PORT=str(store.ports[-1]))
    tests = unittest.defaultTestLoader.loadTestsFromName("etcd3gw.tests.test_etcd3gw")
    result = unittest.TextTestRunner(buffer=True).run(tests)
    # The tests skip themselves when they find no server.
    check(result.testsRun == TESTS and not result.skipped, f"all {TESTS} tests have run", result)
    check(result.wasSuccessful(), "they pass", result)


main(scenario, parser(__doc__))
