// Linked into the static program. For each service in the host's /etc/nsswitch.conf, a static glibc loads the host's
// module and with it the host's libc, which can crash unless the versions match. `files` and `dns` are built in
// since glibc 2.34, so this selects only those. It is in C because the Rust code has no unsafe calls.

#include <nss.h>

__attribute__((constructor)) static void select_builtin_services(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files"); // the home directory, if HOME is not set
}
