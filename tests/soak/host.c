/* All processes preload this library, which models machines and their host names. */

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <limits.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

/* If SOAK_HOST is set, binds a socket to that IP address instead of to all addresses. All datagrams of the process then
 * have that source, as if it had a machine of its own, so a partition or a limited link can select them. */
int bind(int socket, const struct sockaddr *address, socklen_t length) {
    const char *name = getenv("SOAK_HOST");
    if (!name) {
        return (int)syscall(SYS_bind, socket, address, length);
    }

    struct in_addr host;
    union {
        struct sockaddr_storage any;
        struct sockaddr_in v4;
        struct sockaddr_in6 v6;
    } chosen = {0};
    if (inet_pton(AF_INET, name, &host) != 1 || length > sizeof chosen) {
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

typedef int Lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);

/* Resolves a name in the domain soak.test without a name server. The directory SOAK_NAMES has a symbolic link for each
 * name that exists, whose target is the IP address. */
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    Lookup *system_lookup = (Lookup *)dlsym(RTLD_NEXT, "getaddrinfo");
    if (!name || !strstr(name, ".soak.test")) {
        return system_lookup(name, service, hints, result);
    }

    const char *directory = getenv("SOAK_NAMES");
    char path[PATH_MAX];
    if (!directory || snprintf(path, sizeof path, "%s/%s", directory, name) >= (int)sizeof path) {
        abort();
    }
    char host[INET_ADDRSTRLEN] = {0};
    if (readlink(path, host, sizeof host - 1) < 0) {
        return EAI_NONAME;
    }
    return system_lookup(host, service, hints, result);
}
