/* Command timing: the monotonic clock and the latency histograms of node/execution/histogram.py. */

#include "../native.h"
#include <time.h>

long long native_now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (long long)now.tv_sec * 1000000000 + now.tv_nsec;
}

int native_count_call(PyObject *command, long long took_ns) {
    PyObject *view = FIELD(command, command, latencies);
    PyObject *created = NULL;
    if (view == Py_None) {
        view = created = native_call(command, name_track, NULL, NULL);
    }
    if (view == NULL || !PyMemoryView_Check(view)
        || PyMemoryView_GET_BUFFER(view)->len != constants.BUCKETS * (Py_ssize_t)sizeof(unsigned long long)) {
        Py_XDECREF(created);
        if (!PyErr_Occurred()) {
            PyErr_SetString(PyExc_TypeError, "invalid latency histogram");
        }
        return -1;
    }
    unsigned long long *counts = PyMemoryView_GET_BUFFER(view)->buf;
    took_ns = took_ns > constants.TIME_MAX_NS ? constants.TIME_MAX_NS : took_ns;
    int width = took_ns == 0 ? 0 : 64 - __builtin_clzll((unsigned long long)took_ns);
    int shift = width > constants.STEP_BITS + 1 ? width - (int)constants.STEP_BITS - 1 : 0;
    counts[((long long)shift << constants.STEP_BITS) + (took_ns >> shift)]++;
    Py_XDECREF(created);
    return native_add(&FIELD(command, command, calls), 1) < 0
        ? -1
        : native_add(&FIELD(command, command, nanoseconds), took_ns);
}
