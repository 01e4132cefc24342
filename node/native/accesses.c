/* LRU, LRM and LFU metadata (node/keyspace/accesses.py), stored in each key's entry block. */

#include "native.h"
#include <stdint.h>

enum { USED = 1, MODIFIED, FREQUENCY }; /* kinds of metadata, numbered as in Python */

/* Return true with probability 1 / `among` (xorshift). */
static bool is_drawn(uint32_t among) {
    static uint32_t state = 2463534242u;
    state ^= state << 13;
    state ^= state >> 17;
    state ^= state << 5;
    return among <= 1 || state % among == 0;
}

/* Return the time since `then` on a clock that wraps at `most`. A time slightly in the future counts as now. */
static long past_of(long long now, uint32_t then, Py_ssize_t most) {
    long long past = (now - then) & most;
    return (most - past) * constants.AHEAD_SHARE > most ? (long)past : 0;
}

/* Return the LFU counter after decay (Redis: LFUDecrAndReturn). */
static long frequency_of(PyObject *accesses, uint32_t note, uint32_t minute) {
    long decay_minutes = PyLong_AsLong(FIELD(accesses, accesses, decay_minutes));
    long past = past_of(minute, note >> constants.FREQUENCY_BITS, constants.MINUTE_MAX);
    long frequency = (long)(note & (uint32_t)constants.FREQUENCY_MAX) - (decay_minutes > 0 ? past / decay_minutes : 0);
    return frequency > 0 ? frequency : 0;
}

/* Return the LFU metadata after one more access (Redis: LFULogIncr). */
static uint32_t counted(PyObject *accesses, long frequency, uint32_t minute) {
    long above = frequency > constants.FREQUENCY_INITIAL ? frequency - constants.FREQUENCY_INITIAL : 0;
    long log_factor = PyLong_AsLong(FIELD(accesses, accesses, log_factor));
    if (frequency < constants.FREQUENCY_MAX && is_drawn((uint32_t)(above * log_factor + 1))) {
        frequency++;
    }
    return minute << constants.FREQUENCY_BITS | (uint32_t)frequency;
}

/* A key's location and metadata, and the current time. */
typedef struct {
    CompactDict *keys;
    size_t at;
    uint32_t kind, minute, note;
    long long tick;
    bool is_known;
} Place;

/* Fill `place`. Returns false if the key does not exist. */
static bool locate(PyObject *accesses, PyObject *database, PyObject *key, Place *place) {
    uint32_t note;
    bool is_plain = IS(accesses, accesses) && IS(database, database) && PyBytes_CheckExact(key);
    place->keys = is_plain ? native_compact_of(native_slot_item(database, key), key) : NULL;
    if (place->keys == NULL || !native_compact_note(place->keys, key, &place->at, &note)) {
        return false;
    }
    long long now_ms = PyLong_AsLongLong(FIELD(FIELD(accesses, accesses, clock), clock, now_ms));
    place->kind = (uint32_t)PyLong_AsLong(FIELD(accesses, accesses, kind));
    place->tick = now_ms >> constants.TICK_SHIFT;
    place->minute = place->kind == FREQUENCY ? (uint32_t)(now_ms / constants.MINUTE_MS) : 0;
    place->is_known = note >> constants.METADATA_BITS == place->kind;
    place->note = note & (uint32_t)constants.METADATA_MAX;
    return true;
}

static void put(const Place *place, uint32_t note) {
    native_compact_set_note(place->keys, place->at, place->kind << constants.METADATA_BITS | (note & (uint32_t)constants.METADATA_MAX));
}

void native_note_access(PyObject *database, PyObject *key, bool written) {
    PyObject *accesses = FIELD(database, database, accesses);
    Place place;
    if (!locate(accesses, database, key, &place)) {
        return;
    }
    bool is_use = place.kind == MODIFIED ? written : FIELD(accesses, accesses, tracks_reads) == Py_True;
    if (!is_use && (place.is_known || !written)) {
        return;
    }
    if (place.kind != FREQUENCY) {
        put(&place, (uint32_t)place.tick);
    } else if (!written) {
        long frequency = place.is_known ? frequency_of(accesses, place.note, place.minute) : constants.FREQUENCY_INITIAL;
        put(&place, counted(accesses, frequency, place.minute));
    } else if (!place.is_known) { /* an existing key was already counted by its lookup */
        put(&place, place.minute << constants.FREQUENCY_BITS | (uint32_t)constants.FREQUENCY_INITIAL);
    }
}

PyObject *accesses__get(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    Place place;
    if (count != 2) {
        return PyErr_Format(PyExc_TypeError, "_get(database, key)");
    }
    return PyLong_FromLong(locate(self, args[0], args[1], &place) && place.is_known ? (long)place.note : -1);
}

PyObject *accesses__put(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    Place place;
    if (count != 3 || !PyLong_CheckExact(args[2])) {
        return PyErr_Format(PyExc_TypeError, "_put(database, key, note)");
    }
    if (locate(self, args[0], args[1], &place)) {
        put(&place, (uint32_t)PyLong_AsUnsignedLongMask(args[2]));
    }
    Py_RETURN_NONE;
}

PyObject *accesses_rank(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    Place place;
    if (count != 2 || !locate(self, args[0], args[1], &place) || !place.is_known) {
        return native_apply_all(ORIGINAL(accesses_rank), self, args, count);
    }
    if (place.kind == FREQUENCY) {
        return PyLong_FromLong(frequency_of(self, place.note, place.minute));
    }
    return PyLong_FromLongLong((place.tick - past_of(place.tick, place.note, constants.METADATA_MAX)) * (1 << constants.TICK_SHIFT));
}
