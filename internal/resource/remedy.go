package resource

import (
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
)

// These are the actions that a remedy (the suggested fix attached to an error) can recommend. See
// error.proto for their meanings.
const (
	ActionList                 = argonv1.RemedyAction_REMEDY_ACTION_LIST
	ActionListSnapshots        = argonv1.RemedyAction_REMEDY_ACTION_LIST_SNAPSHOTS
	ActionListRevisions        = argonv1.RemedyAction_REMEDY_ACTION_LIST_REVISIONS
	ActionShow                 = argonv1.RemedyAction_REMEDY_ACTION_SHOW
	ActionReadHelp             = argonv1.RemedyAction_REMEDY_ACTION_READ_HELP
	ActionCreate               = argonv1.RemedyAction_REMEDY_ACTION_CREATE
	ActionRunAppImage          = argonv1.RemedyAction_REMEDY_ACTION_RUN_APP_IMAGE
	ActionUpdate               = argonv1.RemedyAction_REMEDY_ACTION_UPDATE
	ActionRemove               = argonv1.RemedyAction_REMEDY_ACTION_REMOVE
	ActionRemoveKeepingVolumes = argonv1.RemedyAction_REMEDY_ACTION_REMOVE_KEEPING_VOLUMES
	ActionStart                = argonv1.RemedyAction_REMEDY_ACTION_START
	ActionStop                 = argonv1.RemedyAction_REMEDY_ACTION_STOP
	ActionForceStop            = argonv1.RemedyAction_REMEDY_ACTION_FORCE_STOP
	ActionResume               = argonv1.RemedyAction_REMEDY_ACTION_RESUME
	ActionCloneCheckpoint      = argonv1.RemedyAction_REMEDY_ACTION_CLONE_CHECKPOINT
	ActionOpenConsole          = argonv1.RemedyAction_REMEDY_ACTION_OPEN_CONSOLE
	ActionCancelMigration      = argonv1.RemedyAction_REMEDY_ACTION_CANCEL_MIGRATION
	ActionInsertMedium         = argonv1.RemedyAction_REMEDY_ACTION_INSERT_MEDIUM
	ActionDetachVolume         = argonv1.RemedyAction_REMEDY_ACTION_DETACH_VOLUME
	ActionChangeAddress        = argonv1.RemedyAction_REMEDY_ACTION_CHANGE_ADDRESS
	ActionScale                = argonv1.RemedyAction_REMEDY_ACTION_SCALE
	ActionAllowMessaging       = argonv1.RemedyAction_REMEDY_ACTION_ALLOW_MESSAGING
	ActionLeaveMessagingGroup  = argonv1.RemedyAction_REMEDY_ACTION_LEAVE_MESSAGING_GROUP
	ActionExportSnapshot       = argonv1.RemedyAction_REMEDY_ACTION_EXPORT_SNAPSHOT
	ActionFlatten              = argonv1.RemedyAction_REMEDY_ACTION_FLATTEN
	ActionScrub                = argonv1.RemedyAction_REMEDY_ACTION_SCRUB
	ActionRollBack             = argonv1.RemedyAction_REMEDY_ACTION_ROLL_BACK
	ActionDrain                = argonv1.RemedyAction_REMEDY_ACTION_DRAIN
	ActionEvacuate             = argonv1.RemedyAction_REMEDY_ACTION_EVACUATE
	ActionMeet                 = argonv1.RemedyAction_REMEDY_ACTION_MEET
	ActionJoin                 = argonv1.RemedyAction_REMEDY_ACTION_JOIN
	ActionRecover              = argonv1.RemedyAction_REMEDY_ACTION_RECOVER
	ActionRestore              = argonv1.RemedyAction_REMEDY_ACTION_RESTORE
	ActionTrust                = argonv1.RemedyAction_REMEDY_ACTION_TRUST
	ActionAllowImport          = argonv1.RemedyAction_REMEDY_ACTION_ALLOW_IMPORT
	ActionImportMachine        = argonv1.RemedyAction_REMEDY_ACTION_IMPORT_MACHINE
	ActionPromote              = argonv1.RemedyAction_REMEDY_ACTION_PROMOTE
	ActionChooseReplica        = argonv1.RemedyAction_REMEDY_ACTION_CHOOSE_REPLICA
	ActionAddDisk              = argonv1.RemedyAction_REMEDY_ACTION_ADD_DISK
	ActionRemoveLost           = argonv1.RemedyAction_REMEDY_ACTION_REMOVE_LOST
	ActionSetCPULevel          = argonv1.RemedyAction_REMEDY_ACTION_SET_CPU_LEVEL
	ActionRebalance            = argonv1.RemedyAction_REMEDY_ACTION_REBALANCE
	ActionAskVoter             = argonv1.RemedyAction_REMEDY_ACTION_ASK_VOTER
	ActionLogIn                = argonv1.RemedyAction_REMEDY_ACTION_LOG_IN
	ActionAllowHostAccess      = argonv1.RemedyAction_REMEDY_ACTION_ALLOW_HOST_ACCESS
	ActionConfirmOff           = argonv1.RemedyAction_REMEDY_ACTION_CONFIRM_OFF
	ActionPublishPort          = argonv1.RemedyAction_REMEDY_ACTION_PUBLISH_PORT
)

// Remedy returns a suggestion to apply action to an object. The name is empty if the action needs
// none or the caller has to choose the object.
func Remedy(action argonv1.RemedyAction, kind, name string) *argonv1.Remedy {
	return RemedyWith(action, kind, name, "")
}

// RemedyWith is like [Remedy], for an action that takes an argument.
func RemedyWith(action argonv1.RemedyAction, kind, name, argument string) *argonv1.Remedy {
	return &argonv1.Remedy{Action: action, Kind: kind, Name: name, Argument: argument}
}

// Suggest returns a copy of e with the remedies (suggested fixes) appended. Error messages never
// name CLI commands, because the CLI derives the commands from the remedies.
func (e *Error) Suggest(remedies ...*argonv1.Remedy) *Error {
	suggested := *e
	suggested.Detail = proto.CloneOf(e.Detail)
	suggested.Detail.Remedies = append(suggested.Detail.Remedies, remedies...)
	return &suggested
}

// remedyError attaches remedies (suggested fixes) to an error that has no reason code yet.
type remedyError struct {
	error
	remedies []*argonv1.Remedy
}

func (e *remedyError) Unwrap() error { return e.error }

// WithRemedies attaches remedies to err and leaves the choice of a reason code to [Classify].
func WithRemedies(err error, remedies ...*argonv1.Remedy) error {
	return &remedyError{err, remedies}
}

// RemediesOf returns the remedies (suggested fixes) that are attached to err or to an error that
// err wraps. If there are none, it returns the default remedies for err's cause.
func RemediesOf(err error) []*argonv1.Remedy {
	if coded := (*Error)(nil); errors.As(err, &coded) {
		return slices.Clone(coded.Detail.GetRemedies())
	}
	if plain := (*remedyError)(nil); errors.As(err, &plain) {
		return slices.Clone(plain.remedies)
	}
	return remediesForCause(err)
}

// remediesForCause returns the default remedies (suggested fixes) for an error, which apply
// regardless of the operation that failed.
func remediesForCause(err error) []*argonv1.Remedy {
	var destination *fetch.NotAllowedError
	switch {
	case errors.As(err, &destination):
		return []*argonv1.Remedy{RemedyWith(ActionAllowImport, "cluster", "", destination.Entry)}
	case errors.Is(err, catalog.ErrFull):
		return []*argonv1.Remedy{Remedy(ActionShow, "cluster", "")}
	case errors.Is(err, catalog.ErrNoCluster):
		return []*argonv1.Remedy{Remedy(ActionCreate, "cluster", ""), Remedy(ActionJoin, "cluster", "")}
	case errors.Is(err, record.ErrCPUPassthrough), errors.Is(err, placement.ErrCPULevel):
		return []*argonv1.Remedy{RemedyWith(ActionUpdate, "cluster", "", "cpu")}
	case errors.Is(err, hardware.ErrUnknownProfile):
		return []*argonv1.Remedy{Remedy(ActionList, "profile", "")}
	case errors.Is(err, image.ErrSingleDisk):
		return []*argonv1.Remedy{Remedy(ActionImportMachine, "machine", "")}
	case errors.Is(err, image.ErrUnpackLimit):
		return []*argonv1.Remedy{RemedyWith(ActionUpdate, "cluster", "", "max-unpacked-image")}
	case errors.Is(err, volume.ErrForeignDisk):
		return []*argonv1.Remedy{Remedy(ActionRestore, "cluster", "")}
	}
	return nil
}
