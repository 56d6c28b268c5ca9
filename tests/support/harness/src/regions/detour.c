/* Two regions on one machine. Loaded into clavigerd by LD_PRELOAD: a connection to any other address than the one that
 * CLAVIGER_SHIM_REGION names goes to the same port of 127.0.0.3 instead, where the relay between the regions listens. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

typedef int (*connect_t)(int, const struct sockaddr *, socklen_t);

int connect(int fd, const struct sockaddr *to, socklen_t length) {
    connect_t real = (connect_t)dlsym(RTLD_NEXT, "connect");
    const char *region = getenv("CLAVIGER_SHIM_REGION");
    struct sockaddr_in relay;
    if (!region || to->sa_family != AF_INET || length < sizeof relay) return real(fd, to, length);
    memcpy(&relay, to, sizeof relay);
    if (relay.sin_addr.s_addr == inet_addr(region)) return real(fd, to, length);
    relay.sin_addr.s_addr = inet_addr("127.0.0.3");
    return real(fd, (const struct sockaddr *)&relay, sizeof relay);
}
