/* Matching a request against the cached admission decisions (node/execution/dispatch/permits.py). */

#include "../native.h"

/* The keys of a request: every `step`th argument from `first`, or those at `positions`. */
typedef struct {
    Py_ssize_t count, first, step;
    PyObject *positions; /* an owned list, or NULL */
} Keys;

/* Command.key_positions. `count` is -1 on failure. */
static inline Keys keys_of(PyObject *command, PyObject *args) {
    Py_ssize_t size = PyList_GET_SIZE(args), first = int_of(FIELD(command, command, key_first));
    if (first > 0) {
        Py_ssize_t last = int_of(FIELD(command, command, key_last)), step = int_of(FIELD(command, command, key_step));
        last = Py_MIN(last < 0 ? size + last : first + last, size - 1);
        return (Keys){last <= first ? last == first : (last - first) / step + 1, first, step};
    }
    Py_ssize_t at = int_of(FIELD(command, command, key_count));
    Slice text = 0 < at && at < size ? slice_of(PyList_GET_ITEM(args, at)) : (Slice){"", 0};
    long long count;
    if (native_int64(text.data, text.size, &count) && 0 <= count && count < size - at) {
        return (Keys){count, at + 1, 1};
    }
    PyObject *positions = native_call(command, name_key_positions, args, NULL);
    return (Keys){positions == NULL ? -1 : PyList_Size(positions), .positions = positions};
}

/* Return a key (borrowed), or NULL on failure. */
static inline PyObject *key_at(const Keys *keys, PyObject *args, Py_ssize_t index) {
    return keys->positions == NULL ? PyList_GET_ITEM(args, keys->first + index * keys->step)
                                   : PyList_GetItem(args, int_of(PyList_GET_ITEM(keys->positions, index)));
}

static long common_slot(const Keys *keys, PyObject *args) {
    long slot = -1;
    for (Py_ssize_t i = 0; i < keys->count; i++) {
        PyObject *key = key_at(keys, args, i);
        long previous = slot;
        if (key == NULL || ((slot = native_key_slot(key)) != previous && i > 0)) {
            return -1;
        }
    }
    return slot;
}

/* Match a glob pattern in which only `*` and `?` are special (node/protocol/arguments/glob.py). Only the last star needs
   backtracking, because everything before it has matched at its leftmost position. */
static inline bool matches(const char *pattern, Py_ssize_t pattern_size, const char *string, Py_ssize_t size) {
    Py_ssize_t at = 0, star = -1, taken = 0;
    if (size == 0) {
        return pattern_size == 0;
    }
    for (Py_ssize_t i = 0; i < size;) {
        if (at < pattern_size && pattern[at] == '*') {
            star = ++at;
            taken = i;
            if (at == pattern_size) {
                return true;
            }
        } else if (at < pattern_size && (pattern[at] == '?' || pattern[at] == string[i])) {
            at++;
            i++;
        } else if (star >= 0) {
            at = star;
            i = ++taken;
        } else {
            return false;
        }
    }
    while (at < pattern_size && pattern[at] == '*') {
        at++;
    }
    return at == pattern_size;
}

static inline bool matches_any(PyObject *key, PyObject *patterns) {
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(patterns); i++) {
        PyObject *pattern = PyTuple_GET_ITEM(patterns, i);
        if (matches(PyBytes_AS_STRING(pattern), PyBytes_GET_SIZE(pattern), PyBytes_AS_STRING(key),
                    PyBytes_GET_SIZE(key))) {
            return true;
        }
    }
    return false;
}

static bool is_served(PyObject *permit, PyObject *client, long slot) {
    PyObject *database = FIELD(client, client, db), *only_slot = FIELD(client, client, only_slot);
    return slot >= 0 && PyByteArray_AS_STRING(FIELD(database, database, served))[slot]
        && (only_slot == Py_None || int_of(only_slot) == slot)
        && (FIELD(database, database, pinned_slot) == Py_None
            || !(int_of(FIELD(permit, permit, check_mask)) & constants.CHECK_CHANNELS));
}

static bool keys_match(PyObject *permit, PyObject *client, PyObject *args) {
    PyObject *patterns = FIELD(permit, permit, patterns);
    bool is_routed =
        FIELD(permit, permit, is_routed) == Py_True && FIELD(FIELD(client, client, db), database, served) != Py_None;
    if (!is_routed && patterns == Py_None) {
        return true;
    }
    Keys keys = keys_of(FIELD(permit, permit, command), args);
    bool is_match = keys.count >= 0 && (!is_routed || is_served(permit, client, common_slot(&keys, args)));
    for (Py_ssize_t i = 0; is_match && patterns != Py_None && i < keys.count; i++) {
        PyObject *key = key_at(&keys, args, i);
        is_match = key != NULL && matches_any(key, patterns);
    }
    Py_XDECREF(keys.positions);
    return is_match;
}

PyObject *native_find_permit(PyObject *client, PyObject *args) {
    PyObject *flags = FIELD(client, client, flags), *index = FIELD(FIELD(client, client, db), database, index);
    PyObject *state = is_zero(index) ? Py_NewRef(flags)
                                     : PyLong_FromLongLong(int_of(flags) | int_of(index) << constants.DATABASE_SHIFT);
    PyObject *by_state = FIELD(FIELD(client, client, user), user, permits);
    PyObject *by_name = state == NULL ? NULL : PyDict_GetItemWithError(by_state, state);
    PyObject *permit = by_name == NULL ? NULL : PyDict_GetItemWithError(by_name, PyList_GET_ITEM(args, 0));
    Py_XDECREF(state);
    if (permit != NULL) {
        PyObject *command = FIELD(permit, permit, command);
        PyObject *admission = FIELD(FIELD(client, client, context), context, admission);
        if (!(int_of(FIELD(permit, permit, check_mask)) & int_of(FIELD(admission, admission, mask)))
            && int_of(FIELD(command, command, args_min)) <= PyList_GET_SIZE(args)
            && int_of(FIELD(command, command, args_max)) >= PyList_GET_SIZE(args) && keys_match(permit, client, args)) {
            return Py_NewRef(permit);
        }
    }
    PyErr_Clear(); /* The full checks will raise it again. */
    return NULL;
}

static PyObject *find_permit(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !IS(args[0], client) || !is_request(args[1])) {
        return PyErr_Format(PyExc_TypeError, "expected find_permit(client, args)");
    }
    PyObject *permit = native_find_permit(args[0], args[1]);
    return permit != NULL ? permit : Py_NewRef(Py_None);
}

PyMethodDef native_permit_functions[] = {{"find_permit", (PyCFunction)find_permit, METH_FASTCALL}, {NULL}};
