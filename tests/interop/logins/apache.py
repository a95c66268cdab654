"""Apache with mod_php, the usual server of Debian's PHP applications. Unlike `php -S`, it sends validators."""

import os
import pathlib

from stage import Stage

MODULES = "mpm_prefork access_compat authz_core deflate dir env expires filter headers mime rewrite setenvif"
CONFIG = """
Include /etc/apache2/mods-available/php*.load
Include /etc/apache2/mods-available/php*.conf
ServerName localhost
Listen 127.0.0.1:{port}
PidFile apache.pid
ErrorLog "|/bin/cat"
TypesConfig /etc/mime.types
DocumentRoot {root}
DirectoryIndex index.php
AddOutputFilterByType DEFLATE text/html text/plain text/css text/javascript application/javascript
php_admin_value session.save_path {folder}
<Directory />
    AllowOverride None
</Directory>
<Directory {root}>
    AllowOverride All
    {settings}
</Directory>
"""


def drop_root(stage: Stage) -> list[str]:
    """Returns the prefix for a server that refuses to run as root, and gives its user the folder of the stage."""
    if os.geteuid() != 0:
        return []
    if stage.folder.owner() == "root":
        stage.run("chown", "-hR", "nobody:nogroup", stage.folder)
    return ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]


def serve_php(stage: Stage, root: str | pathlib.Path, settings: str = "") -> None:
    modules = "".join(f"LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so\n" for name in MODULES.split())
    config = CONFIG.format(port=stage.port, folder=stage.folder, root=root, settings=settings)
    (stage.folder / "apache.conf").write_text(modules + config)
    stage.serve(*drop_root(stage), "apache2", "-d", stage.folder, "-f", "apache.conf", "-DFOREGROUND")
