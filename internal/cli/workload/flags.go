package workload

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
)

const AppSources = `The source is an image in the cluster, an image in a registry (such as
nginx:1.27), or a local file: a "docker save" archive, a tarball of a root
file system, or a statically linked executable. A source that is not in the
cluster yet is imported first.`

// AppArgs validates the positional arguments: a name, an optional file, and anything after "--".
func AppArgs(cmd *cobra.Command, args []string) error {
	own := args
	if at := cmd.ArgsLenAtDash(); at >= 0 {
		own = args[:at]
	}
	if len(own) == 0 || len(own) > 2 {
		return command.Usagef(cmd, "specify a NAME and an optional FILE; put the app's arguments after --")
	}
	return nil
}

// ParseAppVolumes parses NAME:PATH[:ro|:rw][,OPTION...]. If a volume is already in the "existing"
// list, options that are not given keep their current values.
func ParseAppVolumes(specs []string, existing ...*argonv1.AppVolume) (list []*argonv1.AppVolume, err error) {
	for _, spec := range specs {
		name, path, options, err := splitVolumeSpec(spec)
		if err != nil {
			return nil, fmt.Errorf("--volume %q: %w", spec, err)
		}
		v := &argonv1.AppVolume{Name: name}
		if i := slices.IndexFunc(existing, func(old *argonv1.AppVolume) bool { return old.GetName() == name }); i >= 0 {
			v = proto.CloneOf(existing[i])
		}
		v.Path = path
		for _, part := range options {
			key, value, hasValue := strings.Cut(part, "=")
			if hasValue && slices.Contains([]string{"ro", "rw", "copy", "nocopy", "local", "encrypt", "ext4", "xfs"}, key) {
				return nil, fmt.Errorf("--volume %q: option %s takes no value", spec, key)
			}
			switch key {
			case "ro", "rw":
				v.ReadOnly = key == "ro"
			case "copy", "nocopy":
				v.NoCopy = key == "nocopy"
			case "subpath":
				if !hasValue {
					return nil, fmt.Errorf("--volume %q: want subpath=DIR", spec)
				}
				v.SubPath = value
			case "local":
				v.Local = true
			case "ext4", "xfs":
				v.FileSystem = key
			case "encrypt":
				v.Storage = cmp.Or(v.GetStorage(), &argonv1.Storage{})
				v.Storage.Encrypted = true
			case "class":
				v.Storage = cmp.Or(v.GetStorage(), &argonv1.Storage{})
				v.Storage.Class = value
			case "store":
				if value == "" {
					return nil, fmt.Errorf("--volume %q: want store=NAME", spec)
				}
				v.Storage = cmp.Or(v.GetStorage(), &argonv1.Storage{})
				v.Storage.Store = value
			case "only-on":
				label, is, _ := strings.Cut(value, "=")
				if label == "" || is == "" {
					return nil, fmt.Errorf("--volume %q: want only-on=KEY=VALUE", spec)
				}
				v.Storage = cmp.Or(v.GetStorage(), &argonv1.Storage{})
				proto.Merge(v.Storage, &argonv1.Storage{ServerLabels: map[string]string{label: is}})
			case "size":
				size := cliflag.DiskSize()
				if err := size.Set(value); err != nil {
					return nil, fmt.Errorf("--volume %q: %w", spec, err)
				}
				v.SizeBytes = size.Bytes
			case "replicas":
				n, err := strconv.ParseUint(value, 10, 8)
				if err != nil || n == 0 {
					return nil, fmt.Errorf("--volume %q: invalid replicas=%q (want 1, 2 or 3)", spec, value)
				}
				v.Replicas = uint32(n)
			default:
				return nil, fmt.Errorf("--volume %q: unknown option %q (want ro, rw, size=, store=, replicas=, class=, "+
					"only-on=, subpath=, nocopy, local, encrypt, ext4 or xfs)",
					spec, part)
			}
		}
		list = append(list, v)
	}
	return list, nil
}

// splitVolumeSpec splits a --volume value. Docker's mode suffix is returned as the first option.
func splitVolumeSpec(spec string) (name, path string, options []string, err error) {
	parts := strings.Split(spec, ",")
	name, rest, _ := strings.Cut(parts[0], ":")
	path, mode, hasMode := strings.Cut(rest, ":")
	if options = parts[1:]; hasMode {
		options = append([]string{mode}, options...)
	}
	switch {
	case name == "" || path == "":
		err = errors.New("want NAME:PATH, such as dbdata:/var/lib/data")
	case strings.ContainsAny(name[:1], "/.~"):
		err = errors.New("a host directory cannot be mounted, because an instance may run on any server; " +
			"specify a volume name, such as dbdata:/var/lib/data")
	case hasMode && mode != "ro" && mode != "rw" && mode != "nocopy":
		err = fmt.Errorf("unknown mode %q (want ro or rw; other options follow a comma)", mode)
	case slices.ContainsFunc(options, func(o string) bool { return strings.Contains(o, ":") && !strings.HasPrefix(o, "only-on=") }):
		err = errors.New("the mode :ro or :rw must directly follow the path")
	case slices.Contains(options, "ro") && slices.Contains(options, "rw"):
		err = errors.New("ro and rw are mutually exclusive")
	}
	return name, path, options, err
}

// DefaultPriority is the priority of machines that do not set one.
const DefaultPriority = "ordinary"

func ParsePriority(word string) (argonv1.Priority, error) {
	return cliflag.ParseEnum[argonv1.Priority](strings.TrimSuffix(word, DefaultPriority), "low, ordinary, high or highest")
}

func RebalancePolicyIf(isSet bool, m argonv1.RebalancePolicy) argonv1.RebalancePolicy {
	if isSet {
		return m
	}
	return argonv1.RebalancePolicy_REBALANCE_POLICY_UNSPECIFIED
}

// CPUCap is a flag value for a percentage of one CPU, such as 50%.
type CPUCap uint32

func (c *CPUCap) Type() string { return "PERCENT" }

func (c *CPUCap) String() string {
	if *c == 0 {
		return ""
	}
	return fmt.Sprintf("%d%%", uint32(*c))
}

func (c *CPUCap) Set(text string) error {
	n, err := strconv.ParseUint(strings.TrimSuffix(text, "%"), 10, 31)
	if err != nil {
		return fmt.Errorf("invalid percentage %q (want a value such as 50%%)", text)
	}
	*c = CPUCap(n)
	return nil
}
