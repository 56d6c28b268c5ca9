"""Boots hosts whose programs have movable clocks. The machine's own clocks stay right."""

import struct
from pathlib import Path

from claviger_tests import TOP, run
from claviger_tests.hosts.fixtures import Boot
from claviger_tests.hosts.machines import Machine

DAY_SECONDS = 86_400
# All clocks of a daemon move, so that its timers fire and it sees no leap. Commands need only the date.
CLOCK_OF_PROGRAM = {"clavigerd": "all", "claviger-backup": "all", "claviger": "wall", "date": "wall"}
WRAPPER = '#!/bin/sh\nLD_PRELOAD=/opt/clock/clock.so JEPSEN_CLOCK_FILE=/opt/clock/{clock} exec /opt/programs/{program} "$@"\n'
# The library patches code, and maps its file for writing.
UNIT_SETTINGS = "[Service]\nMemoryDenyWriteExecute=no\nReadWritePaths=/opt/clock\n"


class AgeingHosts:
    def __init__(self, boot: Boot, package: Path):
        self._boot = boot
        self.package = package
        self._machines: list[Machine] = []
        self.day = 0.0

    def boot(self, name: str) -> Machine:
        """The new host has the package, and today's date."""
        machine = self._boot(name)
        machine.copy_to_home(self.package)
        machine.run("sudo dpkg -i claviger_*.deb; rm claviger_*.deb; sudo mkdir /opt/programs /opt/clock")

        run("cc", "-std=gnu23", "-shared", "-fPIC", "-o", machine.root / "opt/clock/clock.so", TOP / "jepsen/src/nemesis/clock.c")
        for clock in ("all", "wall"):
            machine.write(f"/opt/clock/{clock}", "").chmod(0o666)
        self._machines.append(machine)
        self.move_to(self.day)

        for program, clock in CLOCK_OF_PROGRAM.items():
            (machine.root / "usr/bin" / program).rename(machine.root / "opt/programs" / program)
            machine.write(f"/usr/bin/{program}", WRAPPER.format(clock=clock, program=program)).chmod(0o755)
        for unit in ("clavigerd", "claviger-backup"):
            machine.write(f"/etc/systemd/system/{unit}.service.d/clock.conf", UNIT_SETTINGS)
        return machine

    def move_to(self, day: float) -> None:
        self.day = day
        seconds = round(day * DAY_SECONDS)
        contents = dict(all=struct.pack("qqq", 0, 0, seconds), wall=struct.pack("qqq", seconds, 0, 0))

        for machine in (machine for machine in self._machines if machine.root.exists()):
            for clock, content in contents.items():
                # Running programs have mapped this file, so it must not be truncated.
                with (machine.root / "opt/clock" / clock).open("r+b") as file:
                    file.write(content)
