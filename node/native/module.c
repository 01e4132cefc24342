/* The module: binding the Python classes and replacing their hot methods. */

#include "rdb.h"
#include <structmember.h>

#define DEFINE_LAYOUT(module, class_name, name, slots) struct name##_layout name##_layout;
EACH_CLASS(DEFINE_LAYOUT)

#define DEFINE_CALLED(class, method) PyObject *name_##method;
#define DEFINE_NAME(method) PyObject *name_##method;
EACH_CALLED(DEFINE_CALLED)
EACH_NAME(DEFINE_NAME)

struct constants constants;
#define DEFINE_TUPLE(module, name) PyObject *name;
EACH_TUPLE(DEFINE_TUPLE)

PyObject *native_originals[ORIGINALS];

int native_add(PyObject **slot, long long change) {
    if (*slot == NULL) {
        PyErr_SetString(PyExc_AttributeError, "a counter is not set");
        return -1;
    }
    long long value = PyLong_AsLongLong(*slot);
    if (value == -1 && PyErr_Occurred()) {
        return -1;
    }
    PyObject *sum = PyLong_FromLongLong(value + change);
    if (sum == NULL) {
        return -1;
    }
    store(slot, sum);
    return 0;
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

PyObject *native_apply(PyObject *function, PyObject *self, PyObject *first, PyObject *second) {
    PyObject *stack[] = {self, first, second};
    return PyObject_Vectorcall(function, stack, first == NULL ? 1 : second == NULL ? 2 : 3, NULL);
}

PyObject *native_apply_all(PyObject *function, PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *stack[APPLIED_MAX + 1] = {self};
    for (Py_ssize_t i = 0; i < count && i < APPLIED_MAX; i++) {
        stack[i + 1] = args[i];
    }
    return PyObject_Vectorcall(function, stack, (size_t)count + 1, NULL);
}

/* -- binding: `find(module, name)` gives what stands there in node/ */

typedef struct {
    const char *module, *name;
    PyTypeObject **type;
    Py_ssize_t *offsets;
    const char *const *slots;
} ClassEntry;

#define SLOT_NAME(name) #name,
#define DEFINE_SLOT_NAMES(module, class_name, name, slots) static const char *const name##_slots[] = {slots(SLOT_NAME) NULL};
EACH_CLASS(DEFINE_SLOT_NAMES)

#define CLASS_ENTRY(module, class_name, name, slots) \
    {module, #class_name, &name##_layout.type, (Py_ssize_t *)(&name##_layout.type + 1), name##_slots},
static const ClassEntry classes[] = {EACH_CLASS(CLASS_ENTRY)};

static PyObject *find_type(PyObject *find, const ClassEntry *entry) {
    PyObject *type = PyObject_CallFunction(find, "ss", entry->module, entry->name);
    if (type != NULL && !PyType_Check(type)) {
        PyErr_Format(PyExc_TypeError, "%s.%s is no class", entry->module, entry->name);
        Py_CLEAR(type);
    }
    return type;
}

static int bind_class(PyObject *find, const ClassEntry *entry) {
    PyObject *type = find_type(find, entry);
    if (type == NULL) {
        return -1;
    }
    *entry->type = (PyTypeObject *)type;
    for (Py_ssize_t i = 0; entry->slots[i] != NULL; i++) {
        PyObject *descriptor = PyObject_GetAttrString(type, entry->slots[i]);
        bool is_slot = descriptor != NULL && Py_IS_TYPE(descriptor, &PyMemberDescr_Type)
            && ((PyMemberDescrObject *)descriptor)->d_member->type == T_OBJECT_EX;
        if (!is_slot) {
            PyErr_Format(PyExc_TypeError, "%s.%s is no slot", entry->name, entry->slots[i]);
            Py_XDECREF(descriptor);
            return -1;
        }
        entry->offsets[i] = ((PyMemberDescrObject *)descriptor)->d_member->offset;
        Py_DECREF(descriptor);
    }
    return 0;
}

typedef struct {
    const char *module, *name;
    Py_ssize_t *value; /* of an int */
    PyObject **tuple;
} ConstantEntry;

#define CONSTANT_ENTRY(module, name) {module, #name, &constants.name, NULL},
#define TUPLE_ENTRY(module, name) {module, #name, NULL, &name},
static const ConstantEntry handed_over[] = {EACH_CONSTANT(CONSTANT_ENTRY) EACH_TUPLE(TUPLE_ENTRY)};

static int bind_constant(PyObject *find, const ConstantEntry *entry) {
    PyObject *value = PyObject_CallFunction(find, "ss", entry->module, entry->name);
    if (value != NULL && !(entry->tuple != NULL ? PyTuple_CheckExact(value) : PyLong_CheckExact(value))) {
        PyErr_Format(PyExc_TypeError, "%s.%s is a %s", entry->module, entry->name, Py_TYPE(value)->tp_name);
        Py_CLEAR(value);
    }
    if (value == NULL) {
        return -1;
    }
    if (entry->tuple != NULL) {
        *entry->tuple = value;
        return 0;
    }
    *entry->value = PyLong_AsSsize_t(value);
    Py_DECREF(value);
    return PyErr_Occurred() ? -1 : 0;
}

/* A Python method of a class: `original` is NULL for one that is only called. */
typedef struct {
    PyTypeObject **type;
    PyMethodDef definition;
    PyObject **original;
} MethodEntry;

#define STAND_IN_ENTRY(class, method, kind) \
    {&class##_layout.type, {#method, (PyCFunction)(void (*)(void))class##_##method, METH_##kind, "Stands in for the Python method."}, \
     &native_originals[ORIGINAL_##class##_##method]},
#define CALLED_ENTRY(class, method) {&class##_layout.type, {#method}, NULL},
static MethodEntry methods[] = {EACH_STAND_IN(STAND_IN_ENTRY) EACH_CALLED(CALLED_ENTRY)};

static int find_method(const MethodEntry *entry) {
    PyTypeObject *type = *entry->type;
    PyObject *method = PyDict_GetItemString(type->tp_dict, entry->definition.ml_name);
    if (method == NULL || (entry->original != NULL && !PyFunction_Check(method))) {
        PyErr_Format(PyExc_TypeError, "%s.%s is no Python method: node/native/registry.h %s", type->tp_name,
                     entry->definition.ml_name, entry->original == NULL ? "calls it" : "stands in for it");
        return -1;
    }
    if (entry->original != NULL) {
        *entry->original = Py_NewRef(method);
    }
    return 0;
}

static int replace_method(MethodEntry *entry, PyObject *originals) {
    if (entry->original == NULL) {
        return 0;
    }
    PyTypeObject *type = *entry->type;
    PyObject *name = Py_BuildValue("(Os)", type, entry->definition.ml_name);
    PyObject *descriptor = PyDescr_NewMethod(type, &entry->definition);
    int failed = name == NULL || descriptor == NULL || PyDict_SetItem(originals, name, *entry->original) < 0
        || PyObject_SetAttrString((PyObject *)type, entry->definition.ml_name, descriptor) < 0;
    Py_XDECREF(name);
    Py_XDECREF(descriptor);
    return failed ? -1 : 0;
}

/* What C has room for. */
static int check_constants(void) {
    if (constants.READ_CHUNK_BYTES > CHUNK_MAX_BYTES || constants.READ_CHUNK_LARGE_BYTES > CHUNK_LARGE_MAX_BYTES
        || constants.EVENTS_PER_POLL > ROUND_MAX_READY) {
        PyErr_Format(PyExc_ValueError, "READ_CHUNK_BYTES, READ_CHUNK_LARGE_BYTES and EVENTS_PER_POLL may be %d, %d and %d at "
                     "most: see node/native/native.h", CHUNK_MAX_BYTES, CHUNK_LARGE_MAX_BYTES, ROUND_MAX_READY);
        return -1;
    }
    return 0;
}

static int bind_all(PyObject *find) {
    for (size_t i = 0; i < Py_ARRAY_LENGTH(classes); i++) {
        if (bind_class(find, &classes[i]) < 0) {
            return -1;
        }
    }
    for (size_t i = 0; i < Py_ARRAY_LENGTH(handed_over); i++) {
        if (bind_constant(find, &handed_over[i]) < 0) {
            return -1;
        }
    }
    for (size_t i = 0; i < Py_ARRAY_LENGTH(methods); i++) {
        if (find_method(&methods[i]) < 0) {
            return -1;
        }
    }
    return check_constants();
}

static PyObject *bind(PyObject *module, PyObject *find) {
    if (client_layout.type != NULL) {
        PyErr_SetString(PyExc_RuntimeError, "the classes are bound already");
        return NULL;
    }
    PyObject *originals = bind_all(find) < 0 ? NULL : PyDict_New();
    for (size_t i = 0; originals != NULL && i < Py_ARRAY_LENGTH(methods); i++) {
        if (replace_method(&methods[i], originals) < 0) {
            Py_CLEAR(originals);
        }
    }
    return originals;
}

PyObject *native_zero;

static int make_constants(void) {
    if ((native_zero = PyLong_FromLong(0)) == NULL) {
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
    {"bind", bind, METH_O,
     "bind(find) -> the Python methods that C stands in for now, by class and name; once in a process. "
     "find(\"keyspace.database\", \"Database\") gives what stands there in node/."},
    {NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "_native",
    .m_doc = "The data plane's parse, dispatch and encode loop in C; see node/native/native.h for its law.",
    .m_size = -1,
    .m_methods = functions,
};

/* CPython's inside, which cpython.h, memory.c and peek.c know, is that of the version this was compiled for. */
static bool fits_python(void) {
    if (Py_Version >> 16 == PY_VERSION_HEX >> 16) {
        return true;
    }
    PyErr_Format(PyExc_ImportError, "it was compiled for Python %d.%d", PY_MAJOR_VERSION, PY_MINOR_VERSION);
    return false;
}

PyMODINIT_FUNC PyInit__native(void) {
    if (!fits_python()) {
        return NULL;
    }
    PyObject *module = PyModule_Create(&definition);
    if (module != NULL
        && (make_constants() < 0 || PyType_Ready(&native_snapshot_type) < 0 || PyType_Ready(&native_compact_iterator_type) < 0
            || PyModule_AddType(module, &native_compact_type) < 0 || PyModule_AddFunctions(module, native_bits_functions) < 0
            || PyModule_AddFunctions(module, native_compact_functions) < 0
            || PyModule_AddFunctions(module, native_crash_functions) < 0
            || PyModule_AddFunctions(module, native_encode_functions) < 0
            || PyModule_AddFunctions(module, native_geo_functions) < 0
            || PyModule_AddFunctions(module, native_hyperloglog_functions) < 0
            || PyModule_AddFunctions(module, native_lzf_functions) < 0
            || PyModule_AddFunctions(module, native_input_functions) < 0
            || PyModule_AddFunctions(module, native_keyspace_functions) < 0
            || PyModule_AddFunctions(module, native_lua_functions) < 0
            || PyModule_AddFunctions(module, native_memory_functions) < 0
            || PyModule_AddFunctions(module, native_defrag_functions) < 0
            || PyModule_AddFunctions(module, native_packed_functions) < 0
            || PyModule_AddFunctions(module, native_parse_functions) < 0
            || PyModule_AddFunctions(module, native_slot_functions) < 0
            || PyModule_AddFunctions(module, native_sort_functions) < 0
            || PyModule_AddFunctions(module, native_stream_functions) < 0
            || PyModule_AddStringConstant(module, "SOURCES_DIGEST", SOURCES_DIGEST) < 0
            || PyModule_AddStringConstant(module, "VERSION", VERSION) < 0)) {
        Py_CLEAR(module);
    }
    return module;
}
