"""A Prometheus that scrapes nothing."""

import json
import urllib.parse
import urllib.request

from testbed.server import Process, free_port

from .wire import Client


class Peer(Process):
    """It accepts remote writes and reads through `client`. `sections` are its configuration."""

    name = "Prometheus"

    def __init__(self, **sections):
        super().__init__()
        with open(f"{self.folder}/prometheus.yml", "w") as file:
            json.dump(sections, file)
        self.address = f"127.0.0.1:{free_port()}"
        options = [f"--config.file={file.name}", f"--storage.tsdb.path={self.data_dir}"]
        options += [f"--web.listen-address={self.address}", "--web.enable-remote-write-receiver"]
        self.launch(["prometheus", *options])
        self.wait_until(lambda: "Server is ready" in self.output(), 0.05)
        self.client = Client(self.address, prefix="/api/v1")

    def ask(self, path, **parameters):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url) as reply:
            answer = json.load(reply)
        # A remote read that fails is only a warning.
        assert not answer.get("warnings"), answer["warnings"]
        return answer["data"]
