/* Log `crashed by signal: N` on a fatal signal, as Redis does, then chain to the previous handler (faulthandler's). See
   node/server/process/crash_log.py. */

#include "native.h"
#include <signal.h>
#include <unistd.h>

static const int numbers[] = {SIGSEGV, SIGABRT, SIGBUS, SIGFPE, SIGILL};
static struct sigaction previous[Py_ARRAY_LENGTH(numbers)];
static char line[128]; /* the message, with space for the signal number */
static size_t text_size;
static int log_fd = -1;

/* Async-signal-safe: it allocates nothing and does not call Python. */
static void on_crash(int number) {
    size_t size = text_size;
    if (number >= 10) {
        line[size++] = (char)('0' + number / 10);
    }
    line[size++] = (char)('0' + number % 10);
    line[size++] = '\n';
    if (write(log_fd, line, size) < 0) {
        /* nothing more can be done */
    }
    for (size_t i = 0; i < Py_ARRAY_LENGTH(numbers); i++) {
        if (numbers[i] == number) {
            sigaction(number, &previous[i], NULL);
        }
    }
    raise(number);
}

static PyObject *install_crash_handler(PyObject *Py_UNUSED(module), PyObject *args) {
    const char *text;
    Py_ssize_t size;
    int fd;
    if (!PyArg_ParseTuple(args, "iy#", &fd, &text, &size)) {
        return NULL;
    }
    log_fd = fd;
    text_size = (size_t)size < sizeof line - 4 ? (size_t)size : sizeof line - 4;
    memcpy(line, text, text_size);
    struct sigaction action = {.sa_handler = on_crash, .sa_flags = SA_NODEFER | SA_ONSTACK};
    for (size_t i = 0; i < Py_ARRAY_LENGTH(numbers); i++) {
        struct sigaction before;
        sigaction(numbers[i], &action, &before);
        if (before.sa_handler != on_crash) {
            previous[i] = before;
        }
    }
    Py_RETURN_NONE;
}

PyMethodDef native_crash_functions[] = {
    {"install_crash_handler", install_crash_handler, METH_VARARGS},
    {NULL, NULL, 0, NULL},
};
