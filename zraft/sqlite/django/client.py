"""`dbshell`. Django's own would open a new, empty file of the database's name."""

import sys
from typing import Any

from django.db.backends.base.client import BaseDatabaseClient


class DatabaseClient(BaseDatabaseClient):
    """Runs `zraft sqlite shell`."""

    executable_name = "zraft"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: list[str]
    ) -> tuple[list[str], None]:
        """Return the command. The program `zraft` itself need not be on the PATH."""
        command = [sys.executable, "-P", "-m", "zraft", "sqlite", "shell", settings_dict["NAME"]]
        if (cluster := settings_dict["OPTIONS"].get("cluster")) is not None:
            command += ["-C", cluster]
        return [*command, *parameters], None

    def runshell(self, parameters: list[str]) -> None:
        """Run the shell, unless the settings are wrong."""
        self.connection.check_cluster_settings()
        super().runshell(parameters)
