package cliflag

import (
	"fmt"

	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Architecture is a flag value for a CPU architecture. It also accepts Debian's names, such as arm64.
type Architecture argonv1.Architecture

// Architectures returns the names of all architectures.
func Architectures() []string { return Enum[argonv1.Architecture]{}.Known() }

// Set implements pflag.Value.
func (a *Architecture) Set(name string) error {
	parsed, ok := record.ParseArchitecture(name)
	if !ok || name == "" {
		return fmt.Errorf("%q is unknown (want %s)", name, english.WordSeries(Architectures(), "or"))
	}
	*a = Architecture(parsed)
	return nil
}

func (a *Architecture) String() string { return record.FormatEnum(argonv1.Architecture(*a)) }

// Type implements pflag.Value.
func (*Architecture) Type() string { return "ARCH" }
