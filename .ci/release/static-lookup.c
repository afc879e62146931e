/* Limits the name lookup of the static binaries to /etc/hosts and DNS, which glibc has built in since 2.34. For other
 * sources in nsswitch.conf it would load libraries of the machine's own glibc, and crash. */
#include <nss.h>

[[gnu::constructor]] static void configure_lookup() { __nss_configure_lookup("hosts", "files dns"); }
