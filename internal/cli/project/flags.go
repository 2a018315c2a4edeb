package project

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/host/bytesize"
)

const unlimited = "unlimited"

// quota describes one field of argonv1.Quota.
type quota struct {
	flag, usage string
	bytes       bool
	field       func(*argonv1.Quota) **uint64
}

var quotas = [...]quota{
	{"cpus", "limit the project to `N` vCPUs", false, func(q *argonv1.Quota) **uint64 { return &q.Cpus }},
	{"memory", "limit the memory of the project's workloads to `SIZE`", true, func(q *argonv1.Quota) **uint64 { return &q.MemoryBytes }},
	{
		"storage", "limit the project's volumes, snapshots, shares and images to `SIZE`", true,
		func(q *argonv1.Quota) **uint64 { return &q.StorageBytes },
	},
	{"ips", "limit the project to `N` floating IPs and NICs in bridged networks", false, func(q *argonv1.Quota) **uint64 { return &q.Ips }},
}

// parse returns the limit that a flag sets, or nil for none.
func (q quota) parse(text string) (*uint64, error) {
	n, err := strconv.ParseUint(text, 10, 64)
	switch {
	case text == unlimited:
		return nil, nil
	case !q.bytes && err != nil:
		return nil, errors.New("want a number or unlimited")
	case q.bytes && err == nil && n > 0:
		return nil, fmt.Errorf("add a unit, as in %dGiB", n)
	case q.bytes && err != nil:
		n, err = bytesize.Parse(text)
	}
	return &n, err
}

// describe returns the use and the limit, as in "4 of 16".
func (q quota) describe(v *argonv1.Project) string {
	var amounts []string
	for _, of := range []*argonv1.Quota{v.GetStatus().GetUsed(), v.GetSpec().GetQuota()} {
		switch n := *q.field(cmp.Or(of, &argonv1.Quota{})); {
		case n != nil && q.bytes:
			amounts = append(amounts, output.Bytes(*n))
		case n != nil:
			amounts = append(amounts, strconv.FormatUint(*n, 10))
		}
	}
	return strings.Join(amounts, " of ")
}

// specFlags holds the flags that create and set share.
type specFlags struct {
	spec               argonv1.ProjectSpec
	limits             [len(quotas)]string
	features, networks cliflag.WordList
}

func knownFeatures() []string { return cliflag.Enum[argonv1.HostAccess]{}.Known() }

func featureNames(v *argonv1.Project) (names []string) {
	for _, feature := range v.GetSpec().GetHostAccess() {
		names = append(names, record.FormatEnum(feature))
	}
	return names
}

func addFlags(cmd *cobra.Command) *specFlags {
	f := &specFlags{}
	cmd.Flags().StringVar(&f.spec.Description, "description", "", "describe the project with `TEXT`")
	cmd.Flags().BoolVar(&f.spec.RequireEncryption, "encrypt", false, "keep all volumes and shares on encrypted disks")
	for i, q := range quotas {
		cmd.Flags().StringVar(&f.limits[i], q.flag, "", q.usage+`, or "unlimited"`)
	}
	f.features.Add(cmd, "allow", "grant the host access `FEATURE`: "+strings.Join(knownFeatures(), ", "))
	f.networks.Add(cmd, "network", "share the default project's bridged network `NAME` with the project")
	completion.Words(cmd, "allow", knownFeatures()...)
	return f
}

// apply completes f.spec from the flags and from old, which may be nil.
func (f *specFlags) apply(cmd *cobra.Command, old *argonv1.Project) (err error) {
	spec := &f.spec
	spec.Quota = cmp.Or(old.GetSpec().GetQuota(), &argonv1.Quota{})
	for i, q := range quotas {
		if !cmd.Flags().Changed(q.flag) {
			continue
		}
		if *q.field(spec.Quota), err = q.parse(f.limits[i]); err != nil {
			return command.Usagef(cmd, "invalid --%s %q: %v", q.flag, f.limits[i], err)
		}
	}
	names, err := f.features.Apply(featureNames(old))
	if err != nil {
		return err
	}
	for _, name := range names {
		feature, ok := record.ParseEnum[argonv1.HostAccess](name)
		if !ok {
			return command.Usagef(cmd, "invalid --allow %q (want one of %s)", name, strings.Join(knownFeatures(), ", "))
		}
		spec.HostAccess = append(spec.HostAccess, feature)
	}
	spec.NetworkIds, err = f.networks.Apply(old.GetSpec().GetNetworkIds())
	return err
}
