package cliflag

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// ByteSize is a flag's value: bytes written as 512M, 10G, 10GiB, 1.5TiB. As is
// the custom for disks and memory of machines, K, M, G and T alone are powers
// of 1024; KB, MB, GB and TB are powers of 1000.
type ByteSize uint64

var (
	sizePattern = regexp.MustCompile(`^([0-9]{1,20}(?:\.[0-9]{1,9})?) ?([A-Za-z]*)$`)
	errSize     = errors.New("not a size: write it like 512M or 10GiB")
)

func (s *ByteSize) Type() string { return "SIZE" }

func (s *ByteSize) String() string {
	if *s == 0 {
		return ""
	}
	return output.Bytes(uint64(*s))
}

func (s *ByteSize) Set(text string) error {
	n, err := ParseBytes(text)
	*s = ByteSize(n)
	return err
}

// WholeSize is a flag's value: a size in whole MiB, as memory and disks have it.
// What it was not written as, it says: see note.
type WholeSize struct {
	Bytes uint64
	// Bare is the unit of a number without one: MiB of memory, GiB of a disk, as
	// those who come from elsewhere expect.
	Bare string
	Note string
}

func MemorySize(bytes uint64) WholeSize { return WholeSize{Bytes: bytes, Bare: "MiB"} }

func DiskSize() WholeSize { return WholeSize{Bare: "GiB"} }

func (s *WholeSize) Type() string { return "SIZE" }

func (s *WholeSize) String() string { return (*ByteSize)(&s.Bytes).String() }

func (s *WholeSize) Set(text string) error {
	s.Note = ""
	if m := sizePattern.FindStringSubmatch(strings.TrimSpace(text)); m != nil && m[2] == "" && strings.Trim(m[1], "0.") != "" {
		text = m[1] + s.Bare
		s.Note = fmt.Sprintf("%s is taken for %s", m[1], text)
	}
	n, err := ParseBytes(text)
	if err != nil {
		return err
	}
	const mib = 1 << 20
	if rest := n % mib; rest > 0 {
		n += mib - rest
		s.Note = fmt.Sprintf("%s is made %d MiB: only whole ones can be had", text, n/mib)
	}
	s.Bytes = n
	return nil
}

// PrintSizeNotes says what the sizes among a command's flags were taken for.
func PrintSizeNotes(sess *session.Session, cmd *cobra.Command) {
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if s, ok := f.Value.(*WholeSize); ok {
			PrintSizeNote(sess, "--"+f.Name, *s)
		}
	})
}

func PrintSizeNote(sess *session.Session, what string, s WholeSize) {
	if s.Note != "" {
		fmt.Fprintf(sess.Err, "%s: %s\n", what, s.Note)
	}
}

// ParseBytes reads a size; it must come to whole bytes and fit 63 bits.
func ParseBytes(text string) (uint64, error) {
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
