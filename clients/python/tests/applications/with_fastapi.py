"""A service with FastAPI: each worker connects in its own event loop."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from fastapi import FastAPI, Request

import vaylix.aio


@contextlib.asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[dict[str, object]]:
    assert type(asyncio.get_running_loop()).__module__ == "uvloop"
    async with await vaylix.aio.connect_from_env() as db, db.mirror("flags/") as flags, db.lock("service", ttl=600):
        yield {"db": db, "flags": flags}


app = FastAPI(lifespan=lifespan)


@app.get("/flag")
async def flag(request: Request) -> bool:
    flags: vaylix.aio.Mirror = request.state.flags
    return flags.get_bool("flags/checkout")


@app.post("/work")
async def work(request: Request) -> int:
    db: vaylix.aio.Client = request.state.db
    async with db.lock("job") as lock:
        return int((await db.txn(when=[lock.is_held()], then=[vaylix.key("done").increment()]))[0])
