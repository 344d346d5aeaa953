/* When preloaded, replaces each fsync with a pause of FSYNC_MICROSECONDS. Nothing is durable then. */
#include <stdlib.h>
#include <unistd.h>

int fdatasync(int file) {
    (void)file;
    const char *pause = getenv("FSYNC_MICROSECONDS");
    usleep(pause ? (useconds_t)strtoul(pause, NULL, 10) : 0);
    return 0;
}

int fsync(int file) { return fdatasync(file); }
