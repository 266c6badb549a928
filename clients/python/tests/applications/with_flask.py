"""A service with Flask. With ``gunicorn --preload``, the master runs this and then forks its workers."""

from flask import Flask, Response, jsonify

import vaylix

db = vaylix.connect_from_env()
flags = db.mirror("flags/")
service = db.lock("service", ttl=600)
app = Flask(__name__)


@app.get("/flag")
def flag() -> Response:
    return jsonify(flags.get_bool("flags/checkout"))


@app.post("/work")
def work() -> Response:
    with db.lock("job") as lock:
        return jsonify(db.txn(when=[lock.is_held()], then=[vaylix.key("done").increment()])[0])
