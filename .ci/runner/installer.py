"""Installs what steps need."""

import os
import tempfile
import threading

APT = "export DEBIAN_FRONTEND=noninteractive; apt-get -q update && apt-get -q install -y --no-install-recommends"


class Installer:
    """Tries each need once in a run. Both lanes call it."""

    def __init__(self, shell):
        self.shell, self.lock, self.outcomes = shell, threading.Lock(), {}

    def provide(self, needs, log):
        """Installs what is missing, and returns the names of the needs that cannot be met."""
        if any(need.name not in self.outcomes for need in needs):
            with self.lock:
                new = {need.name: need for need in needs if need.name not in self.outcomes}.values()
                self.install_packages(new, log)
                for need in new:
                    self.outcomes[need.name] = not self.missing_packages(need) and self.install(need, log)
        return [name for name in dict.fromkeys(need.name for need in needs) if not self.outcomes[name]]

    def holds(self, command, needs=()):
        with open(os.devnull, "w") as nowhere:
            return self.shell.run(command, nowhere, needs) == 0

    def missing_packages(self, need):
        return [package for package, check in need.packages.items() if not self.holds(check)]

    def install_packages(self, needs, log):
        if missing := " ".join(package for need in needs for package in self.missing_packages(need)):
            if os.getuid() == 0:
                print(f"installing {missing}", file=log)
                self.shell.run(f"{APT} {missing}", log)
            else:
                print(f"not root: install these packages first: {missing}", file=log)

    def install(self, need, log):
        if not need.check or self.holds(need.check, [need]):
            return True
        print(f"installing {need.name}", file=log)
        with tempfile.TemporaryDirectory() as scratch:
            return self.shell.run(need.install, log, [need], {"scratch": scratch}) == 0 and self.holds(
                need.check, [need]
            )
