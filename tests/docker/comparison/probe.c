// A client of the C library's resolver, which is built with glibc and with musl.
//
//   probe look NAME...       prints each address of each name
//   probe reverse ADDRESS    prints the name of an address
//   probe burst NAME         looks a name up from 500 threads at once, and prints how many fail
#include <netdb.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>

enum { THREADS = 500, MAX_NAME = 256 };

static pthread_barrier_t start;

static struct addrinfo *resolve(const char *name) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
    struct addrinfo *found;
    return getaddrinfo(name, NULL, &hints, &found) ? NULL : found;
}

static void print(int position, const char *name, int flags) {
    struct addrinfo *found = resolve(name);
    if (!found) {
        printf("%s %d: none\n", LIBRARY, position);
    }
    for (; found; found = found->ai_next) {
        char text[MAX_NAME];
        int error = getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, NULL, 0, flags);
        printf("%s %d: %s\n", LIBRARY, position, error ? "none" : text);
    }
}

static void *resolve_together(void *name) {
    pthread_barrier_wait(&start);
    return resolve(name);
}

static int burst(char *name) {
    pthread_t threads[THREADS];
    pthread_barrier_init(&start, NULL, THREADS);
    for (int i = 0; i < THREADS; i++) {
        if (pthread_create(&threads[i], NULL, resolve_together, name)) {
            return 1;
        }
    }
    int failed = 0;
    for (int i = 0; i < THREADS; i++) {
        void *found;
        pthread_join(threads[i], &found);
        failed += !found;
    }
    printf("%s: %d of %d fail\n", LIBRARY, failed, THREADS);
    return failed > 0;
}

int main(int count, char **words) {
    if (count < 3) {
        return 2;
    }
    if (!strcmp(words[1], "burst")) {
        return burst(words[2]);
    }
    for (int i = 2; i < count; i++) {
        print(i - 1, words[i], strcmp(words[1], "reverse") ? NI_NUMERICHOST : NI_NAMEREQD);
    }
    return 0;
}
