/* Command timing: the monotonic clock and the latency histograms of node/execution/histogram.py. */

#include "../native.h"
#include <time.h>

long long native_now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (long long)now.tv_sec * 1000000000 + now.tv_nsec;
}

int native_count_call(PyObject *command, long long took_ns) {
    if (FIELD(command, command, latencies) == Py_None && status_of(native_call(command, name_track, NULL, NULL)) < 0) {
        return -1;
    }
    unsigned long long *counts = PyMemoryView_GET_BUFFER(FIELD(command, command, latencies))->buf;
    took_ns = took_ns > constants.TIME_MAX_NS ? constants.TIME_MAX_NS : took_ns;
    int width = took_ns == 0 ? 0 : 64 - __builtin_clzll((unsigned long long)took_ns);
    int shift = width > constants.STEP_BITS + 1 ? width - (int)constants.STEP_BITS - 1 : 0;
    counts[((long long)shift << constants.STEP_BITS) + (took_ns >> shift)]++;
    return native_add(&FIELD(command, command, calls), 1) < 0
        ? -1
        : native_add(&FIELD(command, command, nanoseconds), took_ns);
}
