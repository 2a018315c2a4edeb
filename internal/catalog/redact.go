package catalog

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// A record's private fields are those that may hold credentials: cloud-init data, environment
// variables, command lines, URLs and sealed secrets. A server that holds only a part of the
// catalog receives them for its own workloads only (docs/decisions/0066).

// Visible returns a machine, checkpoint, app or image without the fields that the given server is
// not allowed to read. It does not modify r, and may return r itself.
func (st *State) Visible(serverID string, r Record) Record {
	if _, isImage := r.(*catalogv1.Image); isImage {
		return redactedForCopy(r) // A server gets the health checks of its own images from its view.
	}
	if st.hides(serverID, r) {
		return redacted(r)
	}
	return r
}

// hides reports whether a record has private fields, such as credentials, that must be withheld
// from a server.
func (st *State) hides(serverID string, r Record) bool {
	k := kindOfRecord(r)
	return k != nil && k.hides(st, serverID, r)
}

func hidesMachine(_ *State, serverID string, r *catalogv1.Machine) bool {
	return hasPrivateFields(r.GetSpec()) && !AssignedTo(r, serverID)
}

func hidesCheckpoint(st *State, serverID string, r *catalogv1.Checkpoint) bool {
	return hasPrivateFields(r.GetMachine().GetSpec()) && r.GetServerId() != serverID && !st.UsesCheckpoint(serverID, r)
}

func hidesApp(_ *State, _ string, r *catalogv1.App) bool {
	private := func(old *argonv1.AppRevision) bool { return hasPrivateAppFields(old.GetSpec()) }
	return hasPrivateAppFields(r.GetSpec()) || slices.ContainsFunc(r.GetHistory(), private)
}

func hidesImage(_ *State, _ string, r *catalogv1.Image) bool {
	return r.GetSource() != "" || r.GetConfig() != nil
}

// AssignedTo reports whether a machine is assigned to a server, or is being migrated to it.
func AssignedTo(m *catalogv1.Machine, serverID string) bool {
	a := m.GetAssignment()
	return serverID != "" && (a.GetServerId() == serverID || a.GetMigration().GetToServerId() == serverID)
}

// UsesCheckpoint reports whether a machine that is assigned to the given server owns checkpoint c
// or is waiting to resume from c.
func (st *State) UsesCheckpoint(serverID string, c *catalogv1.Checkpoint) bool {
	if AssignedTo(st.Machines.Get(c.GetMachineId()), serverID) {
		return true
	}
	for m := range st.MachinesToResume(c.GetMeta().GetId()) {
		if AssignedTo(m, serverID) {
			return true
		}
	}
	return false
}

func hasPrivateFields(s *argonv1.MachineSpec) bool {
	return s.GetCloudInit() != nil || s.GetBootUrl() != "" || hasPrivateCommand(s)
}

func hasPrivateAppFields(s *argonv1.AppSpec) bool {
	return hasPrivateFields(s.GetTemplate()) || s.GetBackupHooks() != nil
}

func hasPrivateCommand(s *argonv1.MachineSpec) bool {
	c := s.GetContainer()
	return s.GetDirectBoot().GetCommandLine() != "" ||
		len(c.GetCommand())+len(c.GetArguments())+len(c.GetEnvironment())+len(c.GetHealth().GetCommand()) > 0
}

// redacted returns a copy of a record without its private fields.
func redacted(r Record) Record { return kindOfRecord(r).redacted(r, false) }

func redactMachine(r *catalogv1.Machine) { redactSpec(r.GetSpec()) }

func redactCheckpoint(r *catalogv1.Checkpoint) { redactSpec(r.GetMachine().GetSpec()) }

func redactApp(r *catalogv1.App) {
	redactAppSpec(r.GetSpec())
	for _, old := range r.GetHistory() {
		redactAppSpec(old.GetSpec())
	}
}

func redactAppSpec(s *argonv1.AppSpec) {
	if s != nil {
		s.BackupHooks = nil
		redactSpec(s.GetTemplate())
	}
}

func redactImage(r *catalogv1.Image) {
	r.Source = ""
	if c := r.GetConfig(); c != nil {
		c.Environment, c.Entrypoint, c.Command, c.Labels = nil, nil, nil, nil
	}
}

func redactSecret(r *catalogv1.Secret) {
	for _, v := range r.GetValues() {
		v.Ciphertext = nil
	}
}

func redactSpec(s *argonv1.MachineSpec) {
	if s == nil {
		return
	}
	s.BootUrl = ""
	if b := s.GetDirectBoot(); b != nil {
		b.CommandLine = ""
	}
	if b := s.GetCloudInit(); b != nil {
		s.CloudInit = &argonv1.CloudInit{Revision: b.GetRevision()}
	}
	if c := s.GetContainer(); c != nil {
		c.Command, c.Arguments, c.Environment = nil, nil, nil
		if c.Health != nil {
			c.Health.Command = nil
		}
	}
}

// redactedForCopy returns a record without its private fields, for use in a copy of the catalog. A
// workload that loses its command line or environment is also marked as stopped. Otherwise a
// cluster that is recovered from the copy would run the workload with an incomplete configuration.
func redactedForCopy(r Record) Record { return kindOfRecord(r).redacted(r, true) }

func disableMachine(r *catalogv1.Machine) {
	if hasPrivateCommand(r.GetSpec()) && r.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
		r.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
	}
}

func disableApp(r *catalogv1.App) {
	if hasPrivateCommand(r.GetSpec().GetTemplate()) && r.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING {
		r.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
	}
}

// disableImage removes the health check, which redactImage keeps for the servers that run the image.
func disableImage(r *catalogv1.Image) {
	if c := r.GetConfig(); c != nil {
		c.Health = nil
	}
}

func redactUser(r *catalogv1.User) { r.PasswordHash = "" }

func redactNotifier(r *catalogv1.Notifier) {
	if r.Spec != nil {
		r.Spec.WebhookUrl = ""
	}
}

func redactBackupTarget(r *catalogv1.BackupTarget) {
	if r.GetSpec() != nil {
		r.Spec.Url, r.Spec.Endpoint = "", ""
	}
}
