"""Records etcd's answers, which tests/system/single/etcd_answers.rs replays without etcd.

The file is compressed with zstd. Each line is a step in JSON, with messages as etcd's gateway writes them:

| `step` | Fields |
|---|---|
| call | `method`, `request`; `response` or `refusal`; for a call in JSON, its `path` |
| watch | `number`, `request`; of the answer `canceled`, `reason`, and `id` unless the server chose it |
| cancel | the `number` of a watch |
| settle | what each watch has `heard` up to `revision`; the revision that is `compacted` |
| close | none: the stream of the watches ends |

Vaylix takes a revision for each lease that is granted or revoked. Where etcd takes none, the recorder makes
it take one. So the replay can demand every revision exactly as etcd gave it.
"""

import json
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from harness.scenario import Options, needs, output

from .pair import GATEWAY, Pair, Refusal, skip_revision, to_json

RECORDING = Path(__file__).resolve().parents[4] / "tests/system/data/etcd-answers.jsonl.zst"


class Recorder(Pair):
    def __init__(self, options: Options) -> None:
        needs("zstd", "Debian's package zstd")
        super().__init__(options)
        self._lines: list[str] = []

    def ask_reference(self, method: str, request: Message, *, as_json: bool) -> Any:
        answer = super().ask_reference(method, request, as_json=as_json)
        path = GATEWAY[method] if as_json else None
        if isinstance(answer, Refusal):
            self.note("call", method=method, path=path, request=request, refusal=answer._asdict())
            return answer
        self.note("call", method=method, path=path, request=request, response=answer)
        if method in ("LeaseGrant", "LeaseRevoke") and self.etcd.revision() == self.now:
            skip_revision(self.etcd)
        return answer

    def note(self, step: str, **fields: object) -> None:
        self._lines.append(json.dumps({"step": step, **fields}, default=to_json, separators=(",", ":")))

    def save(self) -> None:
        output("zstd", "-19", "--force", "-o", str(RECORDING), stdin="\n".join(self._lines) + "\n")
