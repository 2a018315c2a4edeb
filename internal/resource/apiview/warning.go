package apiview

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Warning is a problem that the cluster's status reports.
type Warning struct {
	*argonv1.Hint
	// Key identifies the problem while the text changes. It has the form CONDITION or
	// CONDITION/SUBJECT. Warnings with the same key describe one incident.
	Key string
	// Parts is set instead of Key if the warning summarizes independent problems.
	Parts []Warning
}

// Keyed returns a Warning with the given key for each hint.
func Keyed(key string, hints ...*argonv1.Hint) (w []Warning) {
	for _, h := range hints {
		w = append(w, Warning{Hint: h, Key: key})
	}
	return w
}

// About returns a Warning for a condition of one record.
func About(condition string, subject record.Named, h *argonv1.Hint) Warning {
	return Warning{Hint: h, Key: condition + "/" + subject.GetMeta().GetId()}
}

// Hints returns the texts, remedies and subjects of warnings.
func Hints(warnings []Warning) (hints []*argonv1.Hint) {
	for _, w := range warnings {
		_, subject, _ := strings.Cut(w.Key, "/")
		hints = append(hints, &argonv1.Hint{Text: w.GetText(), Remedies: w.GetRemedies(), SubjectId: subject})
	}
	return hints
}

// Warnings lists the conditions, in all projects, that would keep the cluster from surviving the loss
// of any one server.
func Warnings(st *catalog.State) []Warning {
	w := slices.Concat(damagedWarnings(st), faultWarnings(st), haWarnings(st), orphanWarnings(st))
	servers := resource.SortByName(st.Servers.Values())
	for _, s := range servers {
		w = append(w, diskWarnings(st, s)...)
		if why := s.GetDirectoryProblem(); why != "" {
			w = append(w, About("directory-full", s,
				record.Hintf("on server %s %s: the catalog is using its reserved space: free some space there",
					s.GetMeta().GetName(), why)))
		}
	}
	hosts := kvmHosts(servers)
	w = slices.Concat(w, Keyed("cpu-level", processorWarnings(st, hosts)...), defenseWarnings(st, hosts))
	w = slices.Concat(w, downWarnings(st, servers), rejoinWarnings(st, servers), redundancyWarnings(servers), linkWarnings(st, servers))
	for _, v := range resource.SortByName(st.Volumes.Values()) {
		w = append(w, withProject(v, volumeWarnings(st, v))...)
	}
	for _, m := range resource.SortByName(st.Machines.Values()) {
		w = append(w, withProject(m, workloadWarnings(st, m))...)
	}
	for _, app := range resource.SortByName(st.Apps.Values()) {
		w = append(w, withProject(app, appWarnings(st, app))...)
	}
	for _, s := range servers {
		w = append(w, missingFeatureWarnings(s)...)
	}
	return append(w, clockWarnings(st, servers)...)
}

// withProject names the subject's project in its warnings, unless that is the default project.
func withProject(subject record.Named, w []Warning) []Warning {
	if project := subject.GetMeta().GetProject(); project != "" {
		for i := range w {
			w[i].Hint = record.PrefixHint("project "+project+": ", w[i].Hint)
			for _, r := range w[i].GetRemedies() {
				if catalog.OwnedByProjects(r.GetKind()) && r.GetName() == subject.GetMeta().GetName() {
					r.Name = record.QualifiedName(subject)
				}
			}
		}
	}
	return w
}

// linkWarnings returns one warning for each of the two networks that live servers have lost.
func linkWarnings(st *catalog.State, servers []*argonv1.Server) (w []Warning) {
	lost := map[string][]string{}
	for _, s := range servers {
		switch {
		case !st.Leases.Has(s.GetMeta().GetId()):
		case s.GetMainNetworkDown():
			lost["main"] = append(lost["main"], s.GetMeta().GetName())
		case s.GetDataNetworkDown():
			lost["data"] = append(lost["data"], s.GetMeta().GetName())
		}
	}
	for _, network := range slices.Sorted(maps.Keys(lost)) {
		w = append(w, Keyed(network+"-network-down", record.Hintf("the %s network is down on server %s: no redundant network is left",
			network, strings.Join(resource.Abbreviate(lost[network], maxNames), ", ")))...)
	}
	return w
}

// downWarnings returns one warning for all servers that are down.
func downWarnings(st *catalog.State, servers []*argonv1.Server) []Warning {
	down := func(names ...string) *argonv1.Hint {
		return record.Hint(fmt.Sprintf("server %s is down", strings.Join(names, ", ")),
			resource.Remedy(resource.ActionRemoveLost, "server", ""))
	}
	var names []string
	var parts []Warning
	for _, s := range servers {
		if name := s.GetMeta().GetName(); !placement.Alive(st, s.GetMeta().GetId()) {
			names, parts = append(names, name), append(parts, About("server-down", s, down(name)))
		}
	}
	if len(parts) == 0 {
		return nil
	}
	return []Warning{{Hint: down(names...), Parts: parts}}
}

// rejoinWarnings returns one warning for all servers that a restart alone cannot bring back after a disaster recovery.
func rejoinWarnings(st *catalog.State, servers []*argonv1.Server) []Warning {
	var names []string
	for _, s := range servers {
		if record.AwaitsRejoin(s, st.Cluster) {
			names = append(names, s.GetMeta().GetName())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return Keyed("rejoin", record.Hintf("server %s must rejoin the recovered cluster before it can start",
		strings.Join(names, ", ")))
}

func redundancyWarnings(servers []*argonv1.Server) (w []Warning) {
	var voters []string
	hosts := 0
	for _, s := range servers {
		if s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER {
			voters = append(voters, s.GetMeta().GetName())
		}
		if !s.GetWitness() {
			hosts++
		}
	}
	switch {
	case len(servers) < 3 && len(voters) > 0:
		w = Keyed("too-few-voters",
			record.Hintf("the loss of server %s stops the cluster until it returns: add a third server or witness",
				strings.Join(voters, " or ")))
	case len(voters) < 3:
		w = Keyed("too-few-voters",
			record.Hintf("only %d of %d servers are voters, so the loss of %s stops the cluster: three running servers need the vote role",
				len(voters), len(servers), strings.Join(voters, " or ")))
	}
	if hosts == 1 {
		w = append(w, Warning{
			Key: "no-failover", Hint: record.Hint("only one server can run machines: they cannot fail over if it is lost"),
		})
	}
	return w
}

func volumeWarnings(st *catalog.State, v *catalogv1.Volume) (w []Warning) {
	store := driver.For(v)
	// The volumes in a Ceph store share its health, for which one warning is enough.
	if health, advice := store.Health(st, v); (health == degraded || health == unavailable) && !record.External(v) {
		condition := record.FormatEnum(health)
		w = append(w, About("volume-"+condition, v,
			record.PrefixHint(fmt.Sprintf("volume %s is %s: ", v.GetMeta().GetName(), condition), advice)))
	}
	if advice := driver.DamageAdvice(v); advice != nil {
		w = append(w, About("volume-damaged", v,
			record.PrefixHint(fmt.Sprintf("volume %s is damaged: ", v.GetMeta().GetName()), advice)))
	}
	for _, h := range store.Warnings(st, v) {
		w = append(w, About("volume-storage", v, h))
	}
	return w
}

// orphanWarnings returns one warning for all volumes that live servers store without a record.
func orphanWarnings(st *catalog.State) []Warning {
	orphans := map[string]bool{}
	for id := range st.Leases.All() {
		for _, r := range st.Usage.Get(id).GetReplicas() {
			if r.GetOrphaned() && !st.Volumes.Has(r.GetVolumeId()) {
				orphans[r.GetVolumeId()] = true
			}
		}
	}
	if len(orphans) == 0 {
		return nil
	}
	text := fmt.Sprintf("servers store %s that the catalog does not know", english.Plural(len(orphans), "volume", ""))
	return Keyed("orphaned-volumes", record.Hint(text, resource.Remedy(argonv1.RemedyAction_REMEDY_ACTION_ADOPT, "volume", "")))
}

func workloadWarnings(st *catalog.State, m *catalogv1.Machine) (w []Warning) {
	name, isShare := m.GetMeta().GetName(), record.IsFileServer(m.GetSpec())
	if isShare && m.GetStatus().GetState() == argonv1.MachineState_MACHINE_STATE_FAILED {
		w = append(w, About("share-unavailable", m, record.Hintf("share %s is unavailable: %s", name, m.GetStatus().GetReason())))
	}
	if u := sharerecord.Usage(st, m); isShare && sharerecord.AlmostFull(u) {
		w = append(w, About("share-full", m, record.Hintf("share %s is almost full (%s of %s used): resize it or delete files",
			name, humanize.IBytes(u.GetUsedBytes()), humanize.IBytes(u.GetTotalBytes()))))
	}
	if p := protectionOf(st, m); p != nil && !p.GetProtected() {
		w = append(w, About("machine-unprotected", m, record.Hintf("fault-tolerant machine %s is not protected: %s", name, p.GetReason())))
	}
	for _, c := range closedPorts(st, m) {
		w = append(w, About("port-closed", m, record.Hintf("%s %s is unreachable at %s", record.Noun(m), name, c)))
	}
	return w
}

// missingFeatureWarnings returns a warning for each feature that the given server cannot provide to
// machines.
func missingFeatureWarnings(s *argonv1.Server) (w []Warning) {
	name := s.GetMeta().GetName()
	if why := s.GetAccelerationDetail(); why != "" {
		w = append(w, About("no-kvm", s, record.Hintf("server %s has no KVM: its machines are emulated, slowly: %s", name, why)))
	}
	const maxConflicts = 16 // A confined server may report any number.
	for _, c := range s.GetFirewallConflicts()[:min(len(s.GetFirewallConflicts()), maxConflicts)] {
		w = append(w, About("host-firewall", s, record.Hint(record.DescribeFirewallConflict(s, c))))
	}
	if why := s.GetNoOutboundReason(); why != "" && !s.GetWitness() {
		w = append(w, About("no-outbound-access", s,
			record.Hintf("machines on server %s have no outbound network access: loopback cannot be blocked for them: %s",
				name, why)))
	}
	return w
}

// appWarnings reports the failures that leave an app down until a user acts.
func appWarnings(st *catalog.State, app *catalogv1.App) []Warning {
	condition, problem := "app-exited", appplan.Exited(st, app)
	if problem == "" && app.GetUpdatePaused() {
		condition, problem = "app-update-paused", app.GetProblem()
	}
	if problem == "" {
		return nil
	}
	return []Warning{About(condition, app, record.Hintf("%s %s: %s", record.AppNoun(app), app.GetMeta().GetName(), problem))}
}

// StoreWarnings returns a warning for each store that needs attention.
func StoreWarnings(st *catalog.State) (warnings []Warning) {
	for _, s := range resource.SortedRecords(&st.Stores) {
		if status := s.GetStatus(); status.GetHealth() > argonv1.StoreHealth_STORE_HEALTH_HEALTHY {
			health := record.FormatEnum(status.GetHealth())
			warnings = append(warnings,
				About("store-"+health, s, record.Hintf("store %s is %s: %s", s.GetMeta().GetName(), health,
					status.GetDetail())))
		}
	}
	return warnings
}
