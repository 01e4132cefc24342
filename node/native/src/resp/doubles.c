/* Formatting of doubles. node/protocol/doubles.py explains the algorithm. */

#include "../native.h"
#include <math.h>
#include <string.h>

#define INTEGRAL_MAX 0x1p62
#define SUBNORMAL_EXPONENT (-1074)
#define FIRST_POWER (-300)
#define POWER_STEP 8

/* The first 64 bits, rounded, of 10 ** (FIRST_POWER + POWER_STEP * index). */
static const uint64_t FACTORS[] = {
    0xab70fe17c79ac6ca, 0xff77b1fcbebcdc4f, 0xbe5691ef416bd60c, 0x8dd01fad907ffc3c, 0xd3515c2831559a83,
    0x9d71ac8fada6c9b5, 0xea9c227723ee8bcb, 0xaecc49914078536d, 0x823c12795db6ce57, 0xc21094364dfb5637,
    0x9096ea6f3848984f, 0xd77485cb25823ac7, 0xa086cfcd97bf97f4, 0xef340a98172aace5, 0xb23867fb2a35b28e,
    0x84c8d4dfd2c63f3b, 0xc5dd44271ad3cdba, 0x936b9fcebb25c996, 0xdbac6c247d62a584, 0xa3ab66580d5fdaf6,
    0xf3e2f893dec3f126, 0xb5b5ada8aaff80b8, 0x87625f056c7c4a8b, 0xc9bcff6034c13053, 0x964e858c91ba2655,
    0xdff9772470297ebd, 0xa6dfbd9fb8e5b88f, 0xf8a95fcf88747d94, 0xb94470938fa89bcf, 0x8a08f0f8bf0f156b,
    0xcdb02555653131b6, 0x993fe2c6d07b7fac, 0xe45c10c42a2b3b06, 0xaa242499697392d3, 0xfd87b5f28300ca0e,
    0xbce5086492111aeb, 0x8cbccc096f5088cc, 0xd1b71758e219652c, 0x9c40000000000000, 0xe8d4a51000000000,
    0xad78ebc5ac620000, 0x813f3978f8940984, 0xc097ce7bc90715b3, 0x8f7e32ce7bea5c70, 0xd5d238a4abe98068,
    0x9f4f2726179a2245, 0xed63a231d4c4fb27, 0xb0de65388cc8ada8, 0x83c7088e1aab65db, 0xc45d1df942711d9a,
    0x924d692ca61be758, 0xda01ee641a708dea, 0xa26da3999aef774a, 0xf209787bb47d6b85, 0xb454e4a179dd1877,
    0x865b86925b9bc5c2, 0xc83553c5c8965d3d, 0x952ab45cfa97a0b3, 0xde469fbd99a05fe3, 0xa59bc234db398c25,
    0xf6c69a72a3989f5c, 0xb7dcbf5354e9bece, 0x88fcf317f22241e2, 0xcc20ce9bd35c78a5, 0x98165af37b2153df,
    0xe2a0b5dc971f303a, 0xa8d9d1535ce3b396, 0xfb9b7cd9a4a7443c, 0xbb764c4ca7a44410, 0x8bab8eefb6409c1a,
    0xd01fef10a657842c, 0x9b10a4e5e9913129, 0xe7109bfba19c0c9d, 0xac2820d9623bf429, 0x80444b5e7aa7cf85,
    0xbf21e44003acdd2d, 0x8e679c2f5e44ff8f, 0xd433179d9c8cb841, 0x9e19db92b4e31ba9,
};

/* Return the upper half of the product, rounded. */
static uint64_t multiply(uint64_t one, uint64_t other) {
    uint64_t high = one >> 32, low = (uint32_t)one, other_high = other >> 32, other_low = (uint32_t)other;
    uint64_t first = high * other_low + (low * other_low >> 32);
    uint64_t second = low * other_high + (uint32_t)first + (1u << 31);
    return high * other_high + (first >> 32) + (second >> 32);
}

static uint64_t to_decimal(double value, int *exponent) {
    int binary_exponent;
    double fraction = frexp(value, &binary_exponent);
    binary_exponent -= 64;
    uint64_t middle = (uint64_t)(fraction * 0x1p64);
    uint64_t gap_above = 1ull << Py_MAX(10, SUBNORMAL_EXPONENT - 1 - binary_exponent);
    uint64_t gap_below = fraction == 0.5 && gap_above == 1 << 10 ? gap_above / 2 : gap_above;

    int index = (int)ceil(((-61 - binary_exponent) * log10(2) - FIRST_POWER) / POWER_STEP);
    int power = FIRST_POWER + POWER_STEP * index;
    int fraction_bits = -1 - (int)floor(power * log2(10)) - binary_exponent;
    uint64_t upper = multiply(middle + gap_above, FACTORS[index]) - 1;
    uint64_t width = upper - multiply(middle - gap_below, FACTORS[index]) - 1;
    uint64_t distance = upper - multiply(middle, FACTORS[index]);

    uint64_t unit = 1ull << fraction_bits, digits = upper >> fraction_bits, rest = upper & (unit - 1);
    *exponent = -power;
    if (rest <= width) {
        for (; rest + digits % 10 * unit <= width; ++*exponent) {
            rest += digits % 10 * unit;
            digits /= 10;
            unit *= 10;
        }
    } else {
        for (; rest >= width; --*exponent) {
            digits = digits * 10 + (rest * 10 >> fraction_bits);
            rest = rest * 10 & (unit - 1);
            width *= 10;
            distance *= 10;
        }
    }
    for (; unit <= width - rest && rest < distance && distance - rest > unit / 2; rest += unit) {
        digits--;
    }
    return digits;
}

/* Write `number / 10 ** decimals` with that many decimals, and return its end. */
static char *put_fixed(char *at, uint64_t number, int decimals) {
    char text[DOUBLE_MAX_BYTES], *end = text + sizeof text, *start = end;
    for (int written = 0; number != 0 || written <= decimals; written++, number /= 10) {
        if (written == decimals && decimals > 0) {
            *--start = '.';
        }
        *--start = (char)('0' + number % 10);
    }
    return mempcpy(at, start, (size_t)(end - start));
}

static char *put_positive(char *at, double value) {
    int exponent, decimals = 0;
    uint64_t digits = to_decimal(value, &exponent);
    for (uint64_t bound = 10; bound <= digits; bound *= 10) {
        decimals++;
    }
    int magnitude = exponent + decimals;
    if (exponent >= 0 && exponent <= 7) {
        return mempcpy(put_fixed(at, digits, 0), "0000000", (size_t)exponent);
    }
    if (exponent < 0 && (exponent > -7 || abs(magnitude) < 4)) {
        return put_fixed(at, digits, -exponent);
    }
    at = mempcpy(put_fixed(at, digits, decimals), magnitude < 0 ? "e-" : "e+", 2);
    return put_fixed(at, (uint64_t)abs(magnitude), 0);
}

Py_ssize_t native_put_double(char *start, double value) {
    char *at = start;
    if (signbit(value) && !isnan(value)) {
        *at++ = '-';
        value = -value;
    }
    if (value <= INTEGRAL_MAX && value == (double)(int64_t)value) {
        at = put_fixed(at, (uint64_t)value, 0);
    } else if (isfinite(value)) {
        at = put_positive(at, value);
    } else {
        at = mempcpy(at, isnan(value) ? "nan" : "inf", 3);
    }
    return at - start;
}

static PyObject *format_double(PyObject *module, PyObject *number) {
    char text[DOUBLE_MAX_BYTES];
    double value = PyFloat_AsDouble(number);
    if (value == -1.0 && PyErr_Occurred()) {
        return NULL;
    }
    return PyBytes_FromStringAndSize(text, native_put_double(text, value));
}

PyMethodDef native_double_functions[] = {
    {"format_double", format_double, METH_O, "Format a double as Redis does."},
    {NULL},
};
