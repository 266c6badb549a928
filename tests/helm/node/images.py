"""Makes images from local files, and gives them to containerd."""

import hashlib
import json
import os
import re
import shlex
import shutil
from pathlib import Path

from commands import Object, shell
from places import PROGRAMS, ROOT, TOOLS

IMAGE = "localhost/vaylix:test"
PAUSE_IMAGE = "localhost/pause:test"


def load_all() -> None:
    pause = {"pause": TOOLS / "debian/usr/bin/catatonit"}
    load(PAUSE_IMAGE, pause, {"Entrypoint": ["/pause", "-P"], "User": "65535:65535"})
    load(IMAGE, product_files(PROGRAMS), product_settings())


def product_files(programs: Path) -> dict[str, Path]:
    """The programs, with the C library of this machine. Like the shipped image, this one has no shell."""
    files = {f"usr/local/bin/{name}": programs / name for name in ("vaylix", "vaylix-client", "vaylixctl")}
    files["usr/local/bin/vaylix-init"] = PROGRAMS / "vaylix-init"
    libraries = re.findall(r"/(\S+) \(0x", shell(shlex.join(["ldd", *map(str, files.values())])))
    # The loader needs its cache to find a library outside of the standard directories, as a newer GCC's is.
    system = [*libraries, "etc/ld.so.cache", "etc/ssl/certs/ca-certificates.crt"]
    return files | {name: Path("/", name) for name in system}


def product_settings() -> Object:
    """The instructions of the Dockerfile's last stage."""
    stage = (ROOT / "Dockerfile").read_text().replace("\\\n", " ").rpartition("\nFROM ")[2]
    instructions = dict(re.findall(r"^([A-Z]+) (.*)", stage, re.MULTILINE))
    return {
        "Env": ["PATH=/usr/local/bin", *shlex.split(instructions["ENV"])],
        "User": instructions["USER"],
        "Entrypoint": json.loads(instructions["ENTRYPOINT"]),
        "Cmd": json.loads(instructions["CMD"]),
        "Volumes": {instructions["VOLUME"]: {}},
        "StopSignal": instructions["STOPSIGNAL"],
    }


def load(name: str, files: dict[str, Path], settings: Object) -> None:
    Path("image/root/tmp").mkdir(parents=True)
    for path, source in files.items():
        link = Path("image/root", path)
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(source)
    shell("tar --create --dereference --mode=755 --file=image/layer.tar --directory=image/root .")
    with open("image/layer.tar", "rb") as layer:
        digest = hashlib.file_digest(layer, "sha256").hexdigest()
    image = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine],
        "os": "linux",
        "config": settings,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    manifest = [{"Config": "image.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    Path("image/image.json").write_text(json.dumps(image))
    Path("image/manifest.json").write_text(json.dumps(manifest))
    shell("tar --create --file=image/all.tar --directory=image layer.tar image.json manifest.json")
    shell("ctr --namespace k8s.io images import image/all.tar")
    shutil.rmtree("image")
