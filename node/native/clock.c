/* The time that commands take: the processor's counter, and the histogram of node/dispatch/histogram.py.

   Reading the counter takes a third of what the system's clock takes. It is used where the kernel trusts it, too; its
   rate is measured once, over the first millisecond. */

#include "native.h"
#include <stdio.h>
#include <time.h>

#if defined(__x86_64__)
#include <x86intrin.h>
#endif

#define RATE_BITS 32
#define MEASURED_NS 1000000

/* Nanoseconds of a tick, times 1 << RATE_BITS; 0: the system's clock is read, in nanoseconds. */
static unsigned long long tick_rate;

long long native_now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (long long)now.tv_sec * 1000000000 + now.tv_nsec;
}

long long native_ticks(void) {
#if defined(__x86_64__)
    if (tick_rate != 0) {
        return (long long)__rdtsc();
    }
#endif
    return native_now_ns();
}

long long native_ticks_ns(long long ticks) {
    if (tick_rate == 0 || ticks < 0) {
        return ticks < 0 ? 0 : ticks;
    }
    return (long long)((unsigned __int128)ticks * tick_rate >> RATE_BITS);
}

#if defined(__x86_64__)
/* Whether the kernel keeps its own time by that counter: it is even then, and the same on all processors. */
static bool is_trusted(void) {
    char name[8] = "";
    FILE *file = fopen("/sys/devices/system/clocksource/clocksource0/current_clocksource", "r");
    if (file != NULL) {
        bool is_read = fgets(name, sizeof name, file) != NULL;
        fclose(file);
        return is_read && strcmp(name, "tsc\n") == 0;
    }
    return false;
}
#endif

void native_start_clock(void) {
#if defined(__x86_64__)
    if (tick_rate != 0 || !is_trusted()) {
        return;
    }
    long long first_ns = native_now_ns(), now_ns;
    unsigned long long first = __rdtsc(), now;
    do {
        now_ns = native_now_ns();
        now = __rdtsc();
    } while (now_ns - first_ns < MEASURED_NS);
    tick_rate = (unsigned long long)(((unsigned __int128)(now_ns - first_ns) << RATE_BITS) / (now - first));
#endif
}

int native_count_time(PyObject *command, long long took_ns) {
    PyObject *view = FIELD(command, command, latencies);
    PyObject *made = NULL;
    if (view == Py_None) {
        view = made = native_call(command, name_track, NULL, NULL);
    }
    if (view == NULL || !PyMemoryView_Check(view)
        || PyMemoryView_GET_BUFFER(view)->len != constants.BUCKETS * (Py_ssize_t)sizeof(unsigned long long)) {
        Py_XDECREF(made);
        if (!PyErr_Occurred()) {
            PyErr_SetString(PyExc_TypeError, "a command's histogram");
        }
        return -1;
    }
    unsigned long long *counts = PyMemoryView_GET_BUFFER(view)->buf;
    took_ns = took_ns > constants.TIME_MAX_NS ? constants.TIME_MAX_NS : took_ns;
    int width = took_ns == 0 ? 0 : 64 - __builtin_clzll((unsigned long long)took_ns);
    int shift = width > constants.STEP_BITS + 1 ? width - (int)constants.STEP_BITS - 1 : 0;
    counts[((long long)shift << constants.STEP_BITS) + (took_ns >> shift)]++;
    Py_XDECREF(made);
    return 0;
}
