// Package bytesize parses and formats exact sizes such as 512M and 10GiB, for command-line flags and for
// documents. Rounding for display belongs to the CLI.
package bytesize

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strings"
)

var (
	sizePattern = regexp.MustCompile(`^([0-9]{1,20}(?:\.[0-9]{1,9})?) ?([A-Za-z]*)$`)
	errSize     = errors.New("invalid size (want a value such as 512M or 10GiB)")
)

// Parse converts a size to bytes. The size must be a whole number of bytes and fit in 63 bits.
func Parse(text string) (uint64, error) {
	m := sizePattern.FindStringSubmatch(strings.TrimSpace(text))
	if m == nil {
		return 0, fmt.Errorf("%q: %w", text, errSize)
	}
	unit, ok := unitBytes(m[2])
	if !ok {
		return 0, fmt.Errorf("%q: %w", text, errSize)
	}
	value, ok := new(big.Rat).SetString(m[1])
	if !ok {
		return 0, fmt.Errorf("%q: %w", text, errSize)
	}
	value.Mul(value, new(big.Rat).SetUint64(unit))
	if !value.IsInt() || !value.Num().IsInt64() {
		return 0, fmt.Errorf("%q: not a whole number of bytes below 8 EiB", text)
	}
	return value.Num().Uint64(), nil
}

// Format returns a size with the largest binary unit that divides it, or without a unit if there is none.
func Format(size uint64) string {
	for i, unit := range []string{"TiB", "GiB", "MiB", "KiB"} {
		if factor := uint64(1) << (40 - 10*i); size > 0 && size%factor == 0 {
			return fmt.Sprint(size/factor, unit)
		}
	}
	return fmt.Sprint(size)
}

// Unitless returns the number in text if it has no unit, and "" otherwise.
func Unitless(text string) string {
	if m := sizePattern.FindStringSubmatch(strings.TrimSpace(text)); m != nil && m[2] == "" {
		return m[1]
	}
	return ""
}

func unitBytes(unit string) (uint64, bool) {
	unit = strings.ToUpper(unit)
	if unit == "" || unit == "B" {
		return 1, true
	}
	power := strings.IndexByte("KMGTPE", unit[0]) + 1
	if power == 0 {
		return 0, false
	}
	switch unit[1:] {
	case "", "IB":
		return 1 << (10 * power), true
	case "B":
		return uint64(math.Pow10(3 * power)), true
	}
	return 0, false
}
