/* Delivery of published messages and keyspace notifications to local subscribers (node/pubsub/).

   Fast path: the message is short, the reactor is about to flush, and the subscriber has no output backlog. For
   keyspace notifications, no client watches or blocks on keys. */

#include "../native.h"

static bool is_empty(PyObject *container) {
    return container != NULL && PyObject_Size(container) == 0;
}

/* -- Messages */

/* Whether a message can be appended directly to the client's output buffer. */
static bool can_append_directly(PyObject *client, Py_ssize_t size) {
    PyObject *connection = FIELD(client, client, connection), *flags = FIELD(client, client, flags);
    if (!IS(connection, connection) || FIELD(connection, connection, closed) != Py_False
        || FIELD(client, client, backend) != Py_None || FIELD(connection, connection, writing) != Py_False
        || size > constants.MESSAGE_COPIED_MAX_BYTES) {
        return false;
    }
    bool must_defer =
        FIELD(client, client, running) != Py_False && (PyLong_AsLong(flags) & constants.CLIENT_RECEIVES_PUSHES);
    PyObject *out = FIELD(client, client, out), *reactor = FIELD(connection, connection, reactor);
    return !must_defer && out != NULL && PyByteArray_CheckExact(out)
        && PyObject_Size(FIELD(connection, connection, messages)) == 0 && IS(reactor, reactor)
        && FIELD(reactor, reactor, _working) == Py_True;
}

/* Return the message as a RESP3 push (borrowed). It is created once and cached in `*pushed`. */
static PyObject *as_push(PyObject *message, PyObject **pushed) {
    if (*pushed == NULL
        && (*pushed = PyBytes_FromStringAndSize(PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))) != NULL) {
        PyBytes_AS_STRING(*pushed)[0] = '>';
    }
    return *pushed;
}

static int push(PyObject *client, PyObject *message, PyObject **for_resp3) {
    Py_ssize_t size = PyBytes_GET_SIZE(message);
    bool has_resp3 = IS(FIELD(client, client, resp), resp3);
    if (!can_append_directly(client, size)) {
        PyObject *pushed = has_resp3 ? as_push(message, for_resp3) : message;
        return status_of(pushed == NULL ? NULL : native_call(client, name_push, pushed, NULL));
    }
    PyObject *out = FIELD(client, client, out), *connection = FIELD(client, client, connection);
    Py_ssize_t before = PyByteArray_GET_SIZE(out);
    if (native_append(out, slice_of(message), 0) < 0) {
        return -1;
    }
    if (has_resp3) {
        PyByteArray_AS_STRING(out)[before] = '>';
    }
    PyObject *pending = FIELD(FIELD(connection, connection, reactor), reactor, _pending);
    return before == 0 ? PyDict_SetItem(pending, connection, Py_None) : 0; /* otherwise already scheduled, or running */
}

PyObject *pubsub__deliver(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyDict_CheckExact(args[0]) || !PyBytes_CheckExact(args[1]) || PyBytes_GET_SIZE(args[1]) == 0) {
        return native_fallback_args(ORIGINAL(pubsub__deliver), self, args, count);
    }
    PyObject *for_resp3 = NULL, *receivers = PyDict_Keys(args[0]); /* copied, since a push can close a client */
    int result = receivers == NULL ? -1 : 0;
    for (Py_ssize_t i = 0; result == 0 && i < PyList_GET_SIZE(receivers); i++) {
        PyObject *client = PyList_GET_ITEM(receivers, i);
        if (IS(client, client)) {
            result = push(client, args[1], &for_resp3);
        } else {
            PyErr_SetString(PyExc_TypeError, "subscriber must be a Client");
            result = -1;
        }
    }
    PyObject *number = result < 0 ? NULL : PyLong_FromSsize_t(PyList_GET_SIZE(receivers));
    Py_XDECREF(receivers);
    Py_XDECREF(for_resp3);
    return number;
}

/* Send a message to the subscribers of `name`, and return their number. */
static Py_ssize_t deliver_to(PyObject *self, PyObject *topic, PyObject *name, PyObject *const *words,
                             Py_ssize_t count) {
    PyObject *subscribers = PyDict_GET_SIZE(topic) == 0 ? NULL : PyDict_GetItemWithError(topic, name);
    if (subscribers == NULL) {
        return PyErr_Occurred() ? -1 : 0;
    }
    PyObject *stack[] = {Py_NewRef(subscribers), native_encode_array(words, count)};
    PyObject *delivered = stack[1] == NULL ? NULL : pubsub__deliver(self, stack, 2);
    Py_ssize_t number = delivered == NULL ? -1 : PyLong_AsSsize_t(delivered);
    Py_XDECREF(delivered);
    Py_XDECREF(stack[1]);
    Py_DECREF(subscribers);
    return number;
}

static PyObject *word_message, *word_pmessage, *event_new;

static int make_words(void) {
    if (word_message == NULL) {
        word_message = PyBytes_FromString("message");
        word_pmessage = PyBytes_FromString("pmessage");
        event_new = PyBytes_FromString("new");
    }
    return word_message == NULL || word_pmessage == NULL || event_new == NULL ? -1 : 0;
}

/* Return the number of receivers. */
static Py_ssize_t publish(PyObject *self, PyObject *channel, PyObject *message) {
    PyObject *to_channel[] = {word_message, channel, message};
    Py_ssize_t total = deliver_to(self, FIELD(self, pubsub, _of_channels), channel, to_channel, 3);
    if (total < 0 || is_empty(FIELD(self, pubsub, _matchers))) {
        return total;
    }
    PyObject *matchers = PyDict_Items(FIELD(self, pubsub, _matchers)), *patterns = FIELD(self, pubsub, patterns);
    PyObject *subscribers = FIELD(patterns, topic, subscribers);
    for (Py_ssize_t i = 0; matchers != NULL && total >= 0 && i < PyList_GET_SIZE(matchers); i++) {
        PyObject *pattern = PyTuple_GET_ITEM(PyList_GET_ITEM(matchers, i), 0);
        PyObject *answer = PyObject_CallOneArg(PyTuple_GET_ITEM(PyList_GET_ITEM(matchers, i), 1), channel);
        int matches = answer == NULL ? -1 : PyObject_IsTrue(answer);
        Py_XDECREF(answer);
        PyObject *to_pattern[] = {word_pmessage, pattern, channel, message};
        Py_ssize_t number = matches <= 0 ? matches : deliver_to(self, subscribers, pattern, to_pattern, 4);
        total = number < 0 ? -1 : total + number;
    }
    Py_XDECREF(matchers);
    return matchers == NULL ? -1 : total;
}

PyObject *pubsub_publish(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || make_words() < 0) {
        PyErr_SetString(PyExc_TypeError, "expected publish(channel, message)");
        return NULL;
    }
    Py_ssize_t total = publish(self, args[0], args[1]);
    return total < 0 ? NULL : PyLong_FromSsize_t(total);
}

/* -- Keyspace events */

#define KIND_BYTES 11 /* length of __keyspace@ and __keyevent@ */
#define INDEX_MAX_BYTES 20

/* Publish `message` to the channel <kind><index>__:<name>. */
static int publish_event(PyObject *pubsub, const char *kind, PyObject *index, PyObject *name, PyObject *message) {
    char digits[INDEX_MAX_BYTES], *first = digits + INDEX_MAX_BYTES;
    for (long rest = PyLong_AsLong(index); rest > 0 || first == digits + INDEX_MAX_BYTES; rest /= 10) {
        *--first = (char)('0' + rest % 10);
    }
    Py_ssize_t size = digits + INDEX_MAX_BYTES - first;
    PyObject *channel = PyBytes_FromStringAndSize(NULL, KIND_BYTES + size + 3 + PyBytes_GET_SIZE(name));
    if (channel == NULL) {
        return -1;
    }
    char *at = PyBytes_AS_STRING(channel);
    memcpy(at, kind, KIND_BYTES);
    memcpy(at + KIND_BYTES, first, (size_t)size);
    memcpy(at + KIND_BYTES + size, "__:", 3);
    memcpy(at + KIND_BYTES + size + 3, PyBytes_AS_STRING(name), (size_t)PyBytes_GET_SIZE(name));
    Py_ssize_t total = publish(pubsub, channel, message);
    Py_DECREF(channel);
    return total < 0 ? -1 : 0;
}

/* Publish a keyspace notification if its event is enabled. */
static int notify(PyObject *self, PyObject *database, PyObject *key, PyObject *event) {
    int wanted = PySet_Contains(FIELD(self, keyspace_events, _wanted), event);
    if (wanted <= 0) {
        return wanted;
    }
    PyObject *pubsub = FIELD(self, keyspace_events, _pubsub), *index = FIELD(database, database, index);
    if (FIELD(self, keyspace_events, _by_key) == Py_True
        && publish_event(pubsub, "__keyspace@", index, key, event) < 0) {
        return -1;
    }
    return FIELD(self, keyspace_events, _by_event) == Py_True ? publish_event(pubsub, "__keyevent@", index, event, key)
                                                              : 0;
}

PyObject *keyspace_events_on_key_changed(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *dispatcher = FIELD(self, keyspace_events, _dispatcher);
    if (count != 4 || !IS(args[0], database) || !PyBytes_CheckExact(args[1]) || !IS(dispatcher, dispatcher)
        || !IS(FIELD(self, keyspace_events, _pubsub), pubsub) || make_words() < 0) {
        return native_fallback_args(ORIGINAL(keyspace_events_on_key_changed), self, args, count);
    }
    PyObject *caller = FIELD(dispatcher, dispatcher, caller), *event = args[3];
    PyObject *command = IS(caller, client) ? FIELD(caller, client, command) : NULL;
    if (IS(command, command) && FIELD(command, command, is_write) == Py_True) {
        if (args[2] == Py_True && notify(self, args[0], args[1], event_new) < 0) {
            return NULL;
        }
        event = event == Py_None ? FIELD(command, command, event) : event;
    }
    if (event != Py_None && notify(self, args[0], args[1], event) < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

PyObject *database__notify_listeners(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *keyspace = FIELD(self, database, keyspace);
    PyObject *observers = IS(keyspace, keyspace) ? FIELD(keyspace, keyspace, observers) : NULL;
    if (count != 3 || observers == NULL || !PyTuple_CheckExact(observers) || !is_empty(FIELD(self, database, watched))
        || !is_empty(FIELD(self, database, blocked))) {
        return native_fallback_args(ORIGINAL(database__notify_listeners), self, args, count);
    }
    Py_INCREF(observers);
    PyObject *returned = Py_NewRef(Py_None);
    for (Py_ssize_t i = 0; returned != NULL && i < PyTuple_GET_SIZE(observers); i++) {
        PyObject *stack[] = {PyTuple_GET_ITEM(observers, i), self, args[0], args[1], args[2]};
        Py_DECREF(returned);
        returned = IS(stack[0], keyspace_events) ? keyspace_events_on_key_changed(stack[0], stack + 1, 4)
                                                 : PyObject_VectorcallMethod(name_on_key_changed, stack, 5, NULL);
    }
    Py_DECREF(observers);
    return returned;
}
