"""An application with flagd's provider, which takes its settings from the environment.

It prints each new value of the flag that its argument names, with the time of `time.monotonic`.
"""

import sys
import time

from openfeature import api
from openfeature.contrib.provider.flagd import FlagdProvider

api.set_provider(FlagdProvider())
client, known = api.get_client(), None
while True:
    found = client.get_boolean_details(sys.argv[1], False)
    if found.error_code is None and found.value != known:
        known = found.value
        print(known, time.monotonic(), flush=True)
    time.sleep(0.002)
