package placement

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// condition is what a server must have for a workload, as far as that is no question of room.
type condition struct {
	holds func(*candidate) bool
	// none says that no server has it.
	none error
}

// conditions are those of a demand. only is the one server that can meet them; empty: any.
func (d *Demand) conditions(st *catalog.State) (must []condition, only string, err error) {
	add := func(none error, holds func(s *argonv1.Server) bool) {
		must = append(must, condition{func(c *candidate) bool { return holds(c.server) }, none})
	}
	only = d.On
	local, err := tied(st, d.Volumes)
	if err != nil {
		return nil, "", err
	}
	if local != nil {
		home := driver.Home(local)
		none := tiedTo(st, local)
		if !Runs(st, home) {
			none = fmt.Errorf("%w, which takes no machine now", none)
		}
		add(none, func(s *argonv1.Server) bool { return s.GetMeta().GetId() == home })
	}
	if d.Trusted {
		add(errors.New("a bus needs a server with the vote role, and no such server is available"), func(s *argonv1.Server) bool { return record.HasRole(s, record.RoleVote) })
	}
	if d.Zone != "" {
		add(fmt.Errorf("no server of zone %s takes it now", d.Zone), func(s *argonv1.Server) bool { return record.InZone(s, d.Zone) })
	}
	for _, key := range slices.Sorted(maps.Keys(d.Labels)) {
		want := d.Labels[key]
		add(fmt.Errorf("no server with the label %s=%s takes it now", key, want), func(s *argonv1.Server) bool {
			value, ok := s.GetMeta().GetLabels()[key]
			return ok && value == want
		})
	}
	if d.App != "" {
		must = append(must, condition{
			func(c *candidate) bool { return c.apps },
			errors.New("no server that is alive can run programs: that takes runc, installed and run as root, and mkfs.ext4"),
		})
	}
	if d.Networks {
		must = append(must, condition{func(c *candidate) bool { return c.networks }, errors.New("no server that is alive can have networks")})
	}
	for _, lan := range d.LANs {
		add(fmt.Errorf("no server with %s takes it now", record.WayTo(lan)), func(s *argonv1.Server) bool { return record.Leads(s, lan) })
	}
	if d.KVM {
		must = append(must, condition{func(c *candidate) bool { return c.kvm }, ErrNoKVM})
	}
	if d.TPM {
		add(errors.New("no server that is alive can give it a TPM: install swtpm"), func(s *argonv1.Server) bool { return record.HasCapability(s, record.CapTPM) })
	}
	if d.Started.GetCpuLevel() != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED {
		add(errors.New("no server that is alive has the processors that it was started on"), func(s *argonv1.Server) bool { return record.ProcessorFits(d.Started, s) == nil })
	}
	if d.Level != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED {
		add(fmt.Errorf("no server with processors of level %s takes it now: see `argon cluster set --cpu`", record.Word(d.Level)),
			func(s *argonv1.Server) bool { return !record.ProcessorBelow(s, d.Level) })
	}
	return must, only, nil
}

// refusal is a demand that names nothing but what a workload takes, and of what kind it is: if
// there is no room for it, there is none for the next one like it.
type refusal struct {
	Need
	app, networks, kvm bool
	level              argonv1.CpuLevel
}

// plain is the refusal that there may be of a demand; ok: it names nothing else.
func (d *Demand) plain(only string, must []condition) (r refusal, ok bool) {
	r = refusal{d.Need, d.App != "", d.Networks, d.KVM, d.Level}
	conditions := 0
	for _, is := range []bool{r.app, r.networks, r.kvm, r.level != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED} {
		if is {
			conditions++
		}
	}
	return r, only == "" && len(d.Not) == 0 && len(must) == conditions
}
