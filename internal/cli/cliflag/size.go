package cliflag

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/host/bytesize"
)

// ByteSize is a flag value for a size such as 512M, 10G, 10GiB or 1.5TiB. As is customary for
// virtual machine disks and memory, K, M, G and T are powers of 1024. KB, MB, GB and TB are powers
// of 1000.
type ByteSize uint64

func (s *ByteSize) Type() string { return "SIZE" }

func (s *ByteSize) String() string {
	if *s == 0 {
		return ""
	}
	return output.Bytes(uint64(*s))
}

func (s *ByteSize) Set(text string) error {
	n, err := bytesize.Parse(text)
	*s = ByteSize(n)
	return err
}

// WholeSize is a flag value for a memory or disk size, rounded up to whole MiB. If the input had no
// unit or was rounded, Note explains how it was interpreted.
type WholeSize struct {
	Bytes uint64
	// Bare is the unit assumed for a number that has no unit. It is MiB for memory and GiB for
	// disks, which matches the convention on other platforms.
	Bare string
	Note string
}

func MemorySize(bytes uint64) WholeSize { return WholeSize{Bytes: bytes, Bare: "MiB"} }

func DiskSize() WholeSize { return WholeSize{Bare: "GiB"} }

func (s *WholeSize) Type() string { return "SIZE" }

func (s *WholeSize) String() string { return (*ByteSize)(&s.Bytes).String() }

func (s *WholeSize) Set(text string) error {
	s.Note = ""
	if number := bytesize.Unitless(text); strings.Trim(number, "0.") != "" {
		text = number + s.Bare
		s.Note = fmt.Sprintf("%s is interpreted as %s", number, text)
	}
	n, err := bytesize.Parse(text)
	if err != nil {
		return err
	}
	const mib = 1 << 20
	if rest := n % mib; rest > 0 {
		n += mib - rest
		s.Note = fmt.Sprintf("%s is rounded up to %d MiB", text, n/mib)
	}
	s.Bytes = n
	return nil
}

// PrintSizeNotes prints how a command's size flags were interpreted.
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
