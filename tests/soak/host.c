/* A daemon preloads this library, which binds its sockets to the IP address in SOAK_HOST instead of to all addresses.
 * All its datagrams then have that source, as if it had a machine of its own, so a partition can select them. */

#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int bind(int socket, const struct sockaddr *address, socklen_t length) {
    const char *name = getenv("SOAK_HOST");
    struct in_addr host;
    union {
        struct sockaddr_storage any;
        struct sockaddr_in v4;
        struct sockaddr_in6 v6;
    } chosen = {0};
    if (!name || inet_pton(AF_INET, name, &host) != 1 || length > sizeof chosen) {
        abort();
    }

    memcpy(&chosen, address, length);
    if (address->sa_family == AF_INET && chosen.v4.sin_addr.s_addr == INADDR_ANY) {
        chosen.v4.sin_addr = host;
    } else if (address->sa_family == AF_INET6 && IN6_IS_ADDR_UNSPECIFIED(&chosen.v6.sin6_addr)) {
        /* A dual-stack socket takes the address in the form ::ffff:127.0.0.2. */
        memset(&chosen.v6.sin6_addr.s6_addr[10], 0xff, 2);
        memcpy(&chosen.v6.sin6_addr.s6_addr[12], &host, sizeof host);
    }
    return (int)syscall(SYS_bind, socket, &chosen, length);
}
