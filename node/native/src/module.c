/* Module initialization, binding, and helpers for calling Python. */

#include "rdb/rdb.h"
#include <structmember.h>

#define DEFINE_LAYOUT(module, class_name, name, slots) struct name##_layout name##_layout;
EACH_CLASS(DEFINE_LAYOUT)

#define DEFINE_CALLED(class, method) PyObject *name_##method;
#define DEFINE_NAME(method) PyObject *name_##method;
EACH_CALLED(DEFINE_CALLED)
EACH_NAME(DEFINE_NAME)

struct constants constants;

PyObject *native_originals[ORIGINALS];

#define CACHED_INT_MAX 1024 /* CPython has a single instance of each small int */

int native_add(PyObject **slot, long long change) {
    if (*slot == NULL) {
        PyErr_SetString(PyExc_AttributeError, "the counter is not set");
        return -1;
    }
    long long value = int_of(*slot), sum = value + change;
    /* Reuse an int that nothing else can see, if only its lowest digit changes. */
    if (Py_REFCNT(*slot) == 1 && PyLong_CheckExact(*slot) && Py_MIN(value, sum) > CACHED_INT_MAX
        && value >> PyLong_SHIFT == sum >> PyLong_SHIFT) {
        DIGITS(*slot)[0] = (digit)(sum & PyLong_MASK);
        return 0;
    }
    return native_store_number(slot, sum);
}

int native_store_number(PyObject **slot, Py_ssize_t value) {
    PyObject *number = PyLong_FromSsize_t(value);
    if (number == NULL) {
        return -1;
    }
    store(slot, number);
    return 0;
}

PyObject *native_call(PyObject *self, PyObject *name, PyObject *first, PyObject *second) {
    PyObject *stack[] = {self, first, second};
    return PyObject_VectorcallMethod(name, stack, first == NULL ? 1 : second == NULL ? 2 : 3, NULL);
}

PyObject *native_take_error(void) {
    PyObject *type, *error, *traceback;
    PyErr_Fetch(&type, &error, &traceback);
    PyErr_NormalizeException(&type, &error, &traceback);
    if (traceback != NULL) {
        PyException_SetTraceback(error, traceback);
    }
    Py_XDECREF(type);
    Py_XDECREF(traceback);
    return error;
}

PyObject *native_fallback(PyObject *function, PyObject *self, PyObject *first, PyObject *second) {
    PyObject *stack[] = {self, first, second};
    return PyObject_Vectorcall(function, stack, first == NULL ? 1 : second == NULL ? 2 : 3, NULL);
}

PyObject *native_fallback_args(PyObject *function, PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *stack[FALLBACK_ARGS_MAX + 1] = {self};
    for (Py_ssize_t i = 0; i < count && i < FALLBACK_ARGS_MAX; i++) {
        stack[i + 1] = args[i];
    }
    return PyObject_Vectorcall(function, stack, (size_t)count + 1, NULL);
}

/* -- Binding. `lookup(module, name)` returns an attribute of a module below node/. */

typedef struct {
    const char *module, *name;
    PyTypeObject **type;
    Py_ssize_t *offsets;
    const char *const *slots;
} ClassEntry;

#define SLOT_NAME(name) #name,
#define DEFINE_SLOT_NAMES(module, class_name, name, slots) \
    static const char *const name##_slots[] = {slots(SLOT_NAME) NULL};
EACH_CLASS(DEFINE_SLOT_NAMES)

#define CLASS_ENTRY(module, class_name, name, slots) \
    {module, #class_name, &name##_layout.type, (Py_ssize_t *)(&name##_layout.type + 1), name##_slots},
static const ClassEntry classes[] = {EACH_CLASS(CLASS_ENTRY)};

/* Move the pending exception, if any, to the list `problems`, so that one run reports every mismatch. */
static void collect_error(PyObject *problems) {
    if (PyErr_Occurred()) {
        PyObject *error = native_take_error();
        PyList_Append(problems, error);
        Py_DECREF(error);
    }
}

static void bind_class(PyObject *lookup, const ClassEntry *entry, PyObject *problems) {
    PyObject *type = PyObject_CallFunction(lookup, "ss", entry->module, entry->name);
    if (type != NULL && !PyType_Check(type)) {
        PyErr_Format(PyExc_TypeError, "%s.%s is not a class", entry->module, entry->name);
        Py_CLEAR(type);
    }
    collect_error(problems);
    *entry->type = (PyTypeObject *)type;
    for (Py_ssize_t i = 0; type != NULL && entry->slots[i] != NULL; i++) {
        PyObject *descriptor = PyObject_GetAttrString(type, entry->slots[i]);
        if (descriptor != NULL && Py_IS_TYPE(descriptor, &PyMemberDescr_Type)
            && ((PyMemberDescrObject *)descriptor)->d_member->type == T_OBJECT_EX) {
            entry->offsets[i] = ((PyMemberDescrObject *)descriptor)->d_member->offset;
        } else {
            PyErr_Format(PyExc_TypeError, "%s.%s is not in __slots__", entry->name, entry->slots[i]);
            collect_error(problems);
        }
        Py_XDECREF(descriptor);
    }
}

typedef struct {
    const char *module, *name;
    Py_ssize_t *value;
} ConstantEntry;

#define CONSTANT_ENTRY(module, name) {module, #name, &constants.name},
static const ConstantEntry constant_entries[] = {EACH_CONSTANT(CONSTANT_ENTRY)};

static void bind_constant(PyObject *lookup, const ConstantEntry *entry) {
    PyObject *value = PyObject_CallFunction(lookup, "ss", entry->module, entry->name);
    if (value == NULL) {
        return;
    }
    if (PyLong_CheckExact(value)) {
        *entry->value = PyLong_AsSsize_t(value);
    } else {
        PyErr_Format(PyExc_TypeError, "%s.%s has the wrong type %s", entry->module, entry->name,
                     Py_TYPE(value)->tp_name);
    }
    Py_DECREF(value);
}

static void check_buffer_sizes(void) {
    if (constants.READ_CHUNK_BYTES > CHUNK_MAX_BYTES || constants.EVENTS_PER_POLL > EVENTS_MAX) {
        PyErr_Format(PyExc_ValueError,
                     "READ_CHUNK_BYTES and EVENTS_PER_POLL must not exceed %d and %d, the buffer sizes in native.h",
                     CHUNK_MAX_BYTES, EVENTS_MAX);
    }
}

typedef struct {
    PyTypeObject **type;
    PyMethodDef definition;
} MethodEntry;

#define CALLED_ENTRY(class, method) {&class##_layout.type, {#method}},
static const MethodEntry called_methods[] = {EACH_CALLED(CALLED_ENTRY)};

#define OVERRIDE_ENTRY(class, function, kind) \
    {&class##_layout.type, {#function, (PyCFunction)function, METH_##kind}},
static MethodEntry overrides[] = {EACH_OVERRIDE(OVERRIDE_ENTRY)}; /* in the order of `native_originals` */

static void check_called_method(const MethodEntry *entry) {
    PyTypeObject *type = *entry->type;
    if (type != NULL && !PyObject_HasAttrString((PyObject *)type, entry->definition.ml_name)) {
        PyErr_Format(PyExc_TypeError, "%s.%s is called from C but does not exist", type->tp_name,
                     entry->definition.ml_name);
    }
}

/* Return a method descriptor for an override and store its Python method in `*original`. NULL on a mismatch. */
static PyObject *bind_override(MethodEntry *entry, PyObject *marked, PyObject **original) {
    PyTypeObject *type = *entry->type;
    const char *c_name = entry->definition.ml_name;
    PyObject *method = PyDict_GetItemString(marked, c_name);
    if (type == NULL) {
        return NULL; /* already reported */
    }
    if (method == NULL || !PyFunction_Check(method)
        || PyDict_GetItem(type->tp_dict, ((PyFunctionObject *)method)->func_name) != method) {
        return PyErr_Format(PyExc_TypeError, "%s has no method marked @overridden_in_c(\"%s\")", type->tp_name, c_name);
    }
    int flags = entry->definition.ml_flags, count = ((PyCodeObject *)PyFunction_GetCode(method))->co_argcount - 1;
    if (flags == METH_FASTCALL ? count > FALLBACK_ARGS_MAX : count != (flags == METH_O)) {
        return PyErr_Format(PyExc_TypeError, "%s does not accept the %d parameters of its Python method", c_name,
                            count);
    }
    *original = Py_NewRef(method);
    return PyDescr_NewMethod(type, &entry->definition);
}

static PyObject *bind(PyObject *module, PyObject *args) {
    PyObject *lookup, *marked, *problems;
    if (!PyArg_ParseTuple(args, "OO!O!", &lookup, &PyDict_Type, &marked, &PyList_Type, &problems)) {
        return NULL;
    }
    for (size_t i = 0; i < Py_ARRAY_LENGTH(classes); i++) {
        bind_class(lookup, &classes[i], problems);
    }
    for (size_t i = 0; i < Py_ARRAY_LENGTH(constant_entries); i++) {
        bind_constant(lookup, &constant_entries[i]);
        collect_error(problems);
    }
    for (size_t i = 0; i < Py_ARRAY_LENGTH(called_methods); i++) {
        check_called_method(&called_methods[i]);
        collect_error(problems);
    }
    Py_XSETREF(native_check_reply_size, PyObject_CallFunction(lookup, "ss", "protocol.reply", "check_reply_size"));
    collect_error(problems);
    check_buffer_sizes();
    collect_error(problems);
    PyObject *descriptors = PyDict_New();
    for (size_t i = 0; descriptors != NULL && i < Py_ARRAY_LENGTH(overrides); i++) {
        PyObject *descriptor = bind_override(&overrides[i], marked, &native_originals[i]);
        collect_error(problems);
        if (PyDict_SetItemString(descriptors, overrides[i].definition.ml_name, descriptor ? descriptor : Py_None) < 0) {
            Py_CLEAR(descriptors);
        }
        Py_XDECREF(descriptor);
    }
    return descriptors;
}

PyObject *native_zero, *native_del_event;

static int make_constants(void) {
    if ((native_zero = PyLong_FromLong(0)) == NULL || (native_del_event = PyBytes_FromString("del")) == NULL) {
        return -1;
    }
#define INTERN(name) \
    if ((name_##name = PyUnicode_InternFromString(#name)) == NULL) { \
        return -1; \
    }
#define INTERN_CALLED(class, name) INTERN(name)
    EACH_CALLED(INTERN_CALLED)
    EACH_NAME(INTERN)
    return 0;
}

static PyMethodDef functions[] = {
    {"bind", bind, METH_VARARGS},
    {NULL},
};

static struct PyModuleDef definition = {
    .m_base = PyModuleDef_HEAD_INIT,
    .m_name = "_native",
    .m_doc = "The C extension of pyredis-cluster. See _native.pyi.",
    .m_size = -1,
    .m_methods = functions,
};

static PyMethodDef *const function_tables[] = {
    native_permit_functions,      native_prefetch_functions,  native_bits_functions,     native_compact_functions,
    native_crash_functions,       native_defrag_functions,    native_reply_functions,    native_geo_functions,
    native_hyperloglog_functions, native_rdb_array_functions, native_rdb_read_functions, native_rdb_save_functions,
    native_keyspace_functions,    native_lua_functions,       native_lzf_functions,      native_slab_functions,
    native_packed_functions,      native_parse_functions,     native_stream_functions,   native_heartbeat_functions,
    native_double_functions,      native_request_functions};

PyMODINIT_FUNC PyInit__native(void) {
    PyObject *module = make_constants() == 0 && native_check_internals() ? PyModule_Create(&definition) : NULL;
    bool failed = module == NULL || PyType_Ready(&native_snapshot_type) < 0
        || PyType_Ready(&native_compact_iterator_type) < 0 || PyModule_AddType(module, &native_compact_type) < 0
        || PyModule_AddType(module, &native_key_expiries_type) < 0
        || PyModule_AddStringMacro(module, SOURCES_DIGEST) < 0 || PyModule_AddStringMacro(module, VERSION) < 0;
    for (size_t i = 0; !failed && i < Py_ARRAY_LENGTH(function_tables); i++) {
        failed = PyModule_AddFunctions(module, function_tables[i]) < 0;
    }
    if (failed) {
        Py_CLEAR(module);
    }
    return module;
}
