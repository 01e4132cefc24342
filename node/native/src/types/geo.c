/* Geohashes, distances and the search of an area.

   Floating-point operations are in the same order as in node/storage/types/sorted_set/geohash.py and in Redis, so the results are
   identical. */

#include "../native.h"
#include <math.h>

#define LONGITUDE_MAX 180.0
#define LATITUDE_MAX 85.05112878
#define STEPS_MAX 26
#define CELLS (1ull << STEPS_MAX)
#define MERCATOR_MAX_M 20037726.37
#define EARTH_RADIUS_M 6372797.560856
#define RADIANS (Py_MATH_PI / 180.0)

typedef struct {
    double longitude, latitude;
} Point;

/* Extract bits 0, 2, 4 and so on. */
static uint32_t even_bits(uint64_t bits) {
    bits &= 0x5555555555555555u;
    bits = (bits | bits >> 1) & 0x3333333333333333u;
    bits = (bits | bits >> 2) & 0x0F0F0F0F0F0F0F0Fu;
    bits = (bits | bits >> 4) & 0x00FF00FF00FF00FFu;
    bits = (bits | bits >> 8) & 0x0000FFFF0000FFFFu;
    return (uint32_t)(bits | bits >> 16);
}

static uint64_t spread(uint64_t bits) {
    bits = (bits | bits << 16) & 0x0000FFFF0000FFFFu;
    bits = (bits | bits << 8) & 0x00FF00FF00FF00FFu;
    bits = (bits | bits << 4) & 0x0F0F0F0F0F0F0F0Fu;
    bits = (bits | bits << 2) & 0x3333333333333333u;
    return (bits | bits << 1) & 0x5555555555555555u;
}

static uint64_t interleave(uint64_t x, uint64_t y) {
    return spread(x) << 1 | spread(y);
}

static uint64_t cell_index(double value, double limit, int steps) {
    return (uint64_t)((value - -limit) / (limit - -limit) * (double)(1ull << steps));
}

static double edge(uint64_t place, double limit, int steps) {
    return -limit + (double)place / (double)(1ull << steps) * (limit - -limit);
}

static double middle(uint32_t place, double limit) {
    double scale = limit - -limit;
    double low = -limit + (place * 1.0 / CELLS) * scale;
    double high = -limit + ((place + 1.0) / CELLS) * scale;
    return fmin((low + high) / 2, limit);
}

static Point decode(double score) {
    uint64_t size = fabs(score) < 0x1p64 ? (uint64_t)fabs(score) : 0, bits = score < 0 ? -size : size;
    return (Point){middle(even_bits(bits >> 1), LONGITUDE_MAX), middle(even_bits(bits), LATITUDE_MAX)};
}

static double latitude_distance_m(double latitude_1, double latitude_2) {
    return EARTH_RADIUS_M * fabs(latitude_2 * RADIANS - latitude_1 * RADIANS);
}

static double distance_m(Point one, Point other) {
    double v = sin((other.longitude * RADIANS - one.longitude * RADIANS) / 2);
    if (v == 0.0) {
        return latitude_distance_m(one.latitude, other.latitude);
    }
    double u = sin((other.latitude * RADIANS - one.latitude * RADIANS) / 2);
    double a = u * u + cos(one.latitude * RADIANS) * cos(other.latitude * RADIANS) * v * v;
    return 2.0 * EARTH_RADIUS_M * asin(fmin(sqrt(a), 1.0));
}

/* Return the distance from the center, or -1 if the point is outside. For a circle, `height` is negative and `width` is
   the radius. */
static double distance_inside(Point center, double width, double height, Point place) {
    if (height < 0) {
        /* The latitude alone rules out most candidates. */
        if (latitude_distance_m(center.latitude, place.latitude) > width * 1.000001 + 1e-6) {
            return -1;
        }
        double distance = distance_m(center, place);
        return distance <= width ? distance : -1;
    }
    if (latitude_distance_m(place.latitude, center.latitude) > height / 2
        || distance_m(place, (Point){center.longitude, place.latitude}) > width / 2) {
        return -1;
    }
    return distance_m(center, place);
}

static PyObject *geo_encode(PyObject *module, PyObject *args) {
    double longitude, latitude, latitude_max = LATITUDE_MAX;
    if (!PyArg_ParseTuple(args, "dd|d", &longitude, &latitude, &latitude_max)) {
        return NULL;
    }
    return PyLong_FromUnsignedLongLong(
        interleave(cell_index(longitude, LONGITUDE_MAX, STEPS_MAX), cell_index(latitude, latitude_max, STEPS_MAX)));
}

static PyObject *geo_decode(PyObject *module, PyObject *score) {
    Point point = decode(PyFloat_AsDouble(score));
    return PyErr_Occurred() ? NULL
                            : native_pair(PyFloat_FromDouble(point.longitude), PyFloat_FromDouble(point.latitude));
}

static int steps_for(double reach_m, double latitude) {
    if (reach_m == 0) {
        return STEPS_MAX;
    }
    int steps = -1;
    for (; reach_m < MERCATOR_MAX_M; reach_m *= 2) {
        steps++;
    }
    steps -= (fabs(latitude) > 66) + (fabs(latitude) > 80);
    return steps < 1 ? 1 : steps > STEPS_MAX ? STEPS_MAX : steps;
}

#define CELLS_MAX 9

typedef struct {
    double low, high; /* a score range; `high` is exclusive */
} Range;

static Range range_of(uint64_t cell, int steps) {
    int shift = 2 * (STEPS_MAX - steps);
    return (Range){(double)(cell << shift), (double)((cell + 1) << shift)};
}

/* Compute the geohash cells that overlap the search area, the center cell first. Returns their number. */
static int cells_of(Point center, double east_m, double north_m, double reach_m, Range *cells) {
    double up = north_m / EARTH_RADIUS_M / RADIANS;
    double narrow = center.latitude < 0 ? center.latitude - up : center.latitude + up;
    double aside = east_m / EARTH_RADIUS_M / cos(narrow * RADIANS) / RADIANS;
    double west = center.longitude - aside, east = center.longitude + aside;
    double south = center.latitude - up, north = center.latitude + up;
    int steps = steps_for(reach_m, center.latitude);
    uint64_t x = cell_index(center.longitude, LONGITUDE_MAX, steps),
             y = cell_index(center.latitude, LATITUDE_MAX, steps);
    uint64_t last = (1ull << steps) - 1;
    if (steps > 1
        && (edge(((y + 1) & last) + 1, LATITUDE_MAX, steps) < north || edge((y - 1) & last, LATITUDE_MAX, steps) > south
            || edge(((x + 1) & last) + 1, LONGITUDE_MAX, steps) < east
            || edge((x - 1) & last, LONGITUDE_MAX, steps) > west)) {
        steps--;
        x = cell_index(center.longitude, LONGITUDE_MAX, steps);
        y = cell_index(center.latitude, LATITUDE_MAX, steps);
        last >>= 1;
    }
    bool fine = steps >= 2;
    bool no_south = fine && edge(y, LATITUDE_MAX, steps) < south,
         no_north = fine && edge(y + 1, LATITUDE_MAX, steps) > north;
    bool no_west = fine && edge(x, LONGITUDE_MAX, steps) < west,
         no_east = fine && edge(x + 1, LONGITUDE_MAX, steps) > east;
    static const int directions[][2] = {{0, 1}, {0, -1}, {1, 0}, {-1, 0}, {1, 1}, {-1, 1}, {1, -1}, {-1, -1}};
    int count = 0;
    cells[count++] = range_of(interleave(x, y), steps);
    uint64_t before = UINT64_MAX;
    for (size_t i = 0; i < Py_ARRAY_LENGTH(directions); i++) {
        int dx = directions[i][0], dy = directions[i][1];
        if ((dy < 0 && no_south) || (dy > 0 && no_north) || (dx < 0 && no_west) || (dx > 0 && no_east)) {
            continue;
        }
        uint64_t cell = interleave(dx ? (x + (uint64_t)dx) & last : x, dy ? (y + (uint64_t)dy) & last : y);
        if (cell != before) {
            cells[count++] = range_of(cell, steps);
            before = cell;
        }
    }
    return count;
}

/* For a circle, `height_m` is negative and `width_m` is the radius. */
typedef struct {
    Point center;
    double width_m, height_m;
    Py_ssize_t limit;
} Search;

/* Search one block of an index. Returns 1 if the range ends here or the limit is reached, else 0. */
static int search_block(const Search *search, Range range, PyObject *block, PyObject *members, PyObject *found) {
    Py_buffer view;
    if (PyObject_GetBuffer(block, &view, PyBUF_SIMPLE) < 0) {
        return -1;
    }
    const double *scores = view.buf;
    Py_ssize_t low = 0, size = view.len / (Py_ssize_t)sizeof(double);
    for (Py_ssize_t high = size; low < high;) {
        Py_ssize_t middle = (low + high) / 2;
        if (scores[middle] < range.low) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    int result = PyList_GET_SIZE(members) == size ? 0 : -1;
    for (; result == 0 && low < size; low++) {
        if (scores[low] >= range.high) {
            result = 1;
            break;
        }
        double distance = distance_inside(search->center, search->width_m, search->height_m, decode(scores[low]));
        if (distance >= 0) {
            result =
                native_append_item(found, Py_BuildValue("(dOd)", distance, PyList_GET_ITEM(members, low), scores[low]));
            if (result == 0 && PyList_GET_SIZE(found) == search->limit) {
                result = 1;
            }
        }
    }
    PyBuffer_Release(&view);
    return result;
}

static PyObject *geo_inside(PyObject *module, PyObject *args) {
    PyObject *maxima, *blocks, *members;
    Search search;
    if (!PyArg_ParseTuple(args, "(O!O!O!)((dd)dd)n", &PyList_Type, &maxima, &PyList_Type, &blocks, &PyList_Type,
                          &members, &search.center.longitude, &search.center.latitude, &search.width_m,
                          &search.height_m, &search.limit)) {
        return NULL;
    }
    Range cells[CELLS_MAX];
    double east_m = search.width_m / 2, north_m = search.height_m / 2, radius_m = search.width_m;
    int count = search.height_m < 0 ? cells_of(search.center, radius_m, radius_m, radius_m, cells)
                                    : cells_of(search.center, east_m, north_m, hypot(east_m, north_m), cells);
    Py_ssize_t size = PyList_GET_SIZE(maxima);
    if (PyList_GET_SIZE(blocks) != size || PyList_GET_SIZE(members) != size) {
        PyErr_SetString(PyExc_ValueError, "the block lists differ in length");
        return NULL;
    }
    PyObject *found = PyList_New(0);
    for (int i = 0; i < count && found != NULL; i++) {
        Py_ssize_t at = 0;
        for (Py_ssize_t high = size; at < high;) {
            Py_ssize_t middle = (at + high) / 2;
            if (PyFloat_AsDouble(PyList_GET_ITEM(maxima, middle)) < cells[i].low) {
                at = middle + 1;
            } else {
                high = middle;
            }
        }
        int result = 0;
        for (; at < size && result == 0; at++) {
            result = search_block(&search, cells[i], PyList_GET_ITEM(blocks, at), PyList_GET_ITEM(members, at), found);
        }
        if (result < 0) {
            Py_CLEAR(found);
        } else if (search.limit > 0 && PyList_GET_SIZE(found) >= search.limit) {
            break;
        }
    }
    return found;
}

PyMethodDef native_geo_functions[] = {
    {"geo_encode", geo_encode, METH_VARARGS},
    {"geo_decode", geo_decode, METH_O},
    {"geo_inside", geo_inside, METH_VARARGS},
    {NULL},
};
