/* Preloaded into a daemon. Each fdatasync first waits for as many milliseconds as the file named by
 * SLOW_DISK says. The file is read again meanwhile, so that a test can end a hang. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static long delay_ms(void) {
    long milliseconds = 0;
    FILE *file = fopen(getenv("SLOW_DISK"), "r");
    if (file == NULL) return 0;
    if (fscanf(file, "%ld", &milliseconds) != 1) milliseconds = 0;
    fclose(file);
    return milliseconds;
}

int fdatasync(int descriptor) {
    for (long waited = 0; waited < delay_ms(); waited += 50) usleep(50000);
    return (int)syscall(SYS_fdatasync, descriptor);
}
