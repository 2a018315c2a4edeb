package command

import (
	"cmp"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// advice is the template for a remedy: the words that introduce a command, and the command without
// "argon". Both can contain {kind}, {noun} (the command group of the kind), {name} and {arg}.
type advice struct{ lead, command string }

// adviceByAction has the default template of each action.
var adviceByAction = map[argonv1.RemedyAction]advice{
	argonv1.RemedyAction_REMEDY_ACTION_LIST:                   {"see", "{noun} ls"},
	argonv1.RemedyAction_REMEDY_ACTION_LIST_SNAPSHOTS:         {"see", "snapshot ls {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_LIST_REVISIONS:         {"see", "app history {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_SHOW:                   {"see", "{noun} show {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_READ_HELP:              {"see", "help {noun}"},
	argonv1.RemedyAction_REMEDY_ACTION_CREATE:                 {"create the {kind} with", "{noun} create {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_RUN_APP_IMAGE:          {"use", "{noun} run {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_UPDATE:                 {"use", "{noun} set {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_REMOVE:                 {"remove the {kind} with", "{noun} rm {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_REMOVE_KEEPING_VOLUMES: {"remove the machine with", "machine rm {name} --keep-volumes"},
	argonv1.RemedyAction_REMEDY_ACTION_START:                  {"start the {kind} with", "{noun} start {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_STOP:                   {"stop the machine with", "machine stop {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_FORCE_STOP:             {"discard the saved memory with", "machine stop {name} --force"},
	argonv1.RemedyAction_REMEDY_ACTION_RESUME:                 {"resume the machine with", "machine resume {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_CLONE_CHECKPOINT:       {"create a new machine from the checkpoint with", "machine clone MACHINE NEWNAME --checkpoint {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_OPEN_CONSOLE:           {"see", "machine console {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_CANCEL_MIGRATION:       {"cancel the migration with", "machine migrate {name} --cancel"},
	argonv1.RemedyAction_REMEDY_ACTION_INSERT_MEDIUM:          {"insert an image with", "machine {arg} insert {name} IMAGE"},
	argonv1.RemedyAction_REMEDY_ACTION_DETACH_VOLUME:          {"detach the volume with", "machine set {name} --detach {arg}"},
	argonv1.RemedyAction_REMEDY_ACTION_LEAVE_NETWORK:          {"use", "machine network rm {name} {arg}"},
	argonv1.RemedyAction_REMEDY_ACTION_CHANGE_ADDRESS:         {"change the machine's address with", "machine network set {name} {arg},ip=IP"},
	argonv1.RemedyAction_REMEDY_ACTION_SCALE:                  {"scale the app with", "app scale {name} INSTANCES"},
	argonv1.RemedyAction_REMEDY_ACTION_ALLOW_MESSAGING:        {"allow membership with", "app update {name} --allow-messaging {arg}"},
	argonv1.RemedyAction_REMEDY_ACTION_LEAVE_MESSAGING_GROUP:  {"remove the member with", "app update {name} --messaging-group="},
	argonv1.RemedyAction_REMEDY_ACTION_EXPORT_SNAPSHOT:        {"export a snapshot with", "volume export {name}/SNAPSHOT FILE"},
	argonv1.RemedyAction_REMEDY_ACTION_FLATTEN:                {"flatten a clone with", "volume flatten {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_SCRUB:                  {"if another replica is intact, repair the volume with", "volume scrub {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_ROLL_BACK:              {"roll the volume back with", "snapshot rollback {name} {arg}"},
	argonv1.RemedyAction_REMEDY_ACTION_DRAIN:                  {"move the machines with", "server drain {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_EVACUATE:               {"move the data with", "server drain {name} --evacuate"},
	argonv1.RemedyAction_REMEDY_ACTION_MEET:                   {"if the server already runs at the new address, use", "server meet {arg}"},
	argonv1.RemedyAction_REMEDY_ACTION_JOIN:                   {"join an existing cluster with", "join ADDRESS TOKEN"},
	argonv1.RemedyAction_REMEDY_ACTION_RECOVER:                {"if the voters are permanently lost, see", "help cluster recover"},
	argonv1.RemedyAction_REMEDY_ACTION_RESTORE:                {"if that cluster is lost, see", "help cluster restore"},
	argonv1.RemedyAction_REMEDY_ACTION_TRUST:                  {"let servers mount the volume with", "volume trust {name}"},
	argonv1.RemedyAction_REMEDY_ACTION_ALLOW_IMPORT:           {"if you trust the destination, allow it with", "cluster set --add-import-allow {arg}"},
	argonv1.RemedyAction_REMEDY_ACTION_IMPORT_MACHINE:         {"import all disks with", "machine import {name} FILE"},
	argonv1.RemedyAction_REMEDY_ACTION_PROMOTE:                {"if no replica can come back, see", "help volume promote"},
}

// adviceKey selects a template by action and by either the kind or the argument.
type adviceKey struct {
	action         argonv1.RemedyAction
	kind, argument string
}

// adviceExceptions has the templates of the commands that do not follow their action's default.
var adviceExceptions = map[adviceKey]advice{
	{action: argonv1.RemedyAction_REMEDY_ACTION_LIST_SNAPSHOTS, kind: "machine"}:        {"see", "snapshot ls --machine {name}"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_SHOW, kind: "cluster"}:                  {"see", "status"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "cluster"}:                {"create a cluster with", "init"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "secret"}:                 {"create the secret with", "secret set {name}"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "token"}:                  {"create a token on that server with", "token create"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "client"}:                 {"create a certificate on a server with", "client create {name} DIR"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "machine"}:                {"use", "machine create {name}"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, kind: "snapshot"}:               {"remove the snapshot with", "snapshot rm {arg} {name}"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "replicas"}:           {"use", "volume set {name} --replicas N"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "roles"}:              {"use", "server set {name} --roles ROLES"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, argument: "range"}:              {"create a network with an address range with", "network create {name} --range RANGE"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "labels"}:             {"set the labels after joining with", "server set {name} --label KEY=VALUE"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "cpu"}:                {"change the CPU level with", "cluster set --cpu LEVEL"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "max-unpacked-image"}: {"raise the limit with", "cluster set --max-unpacked-image SIZE"},
	{action: argonv1.RemedyAction_REMEDY_ACTION_LIST, kind: "profile"}:                  {"see", "machine profile ls"},
}

// describeRemedies returns the text to append to an error message, or "" if this version knows
// none of the actions.
func describeRemedies(remedies []*argonv1.Remedy) string {
	var parts []string
	for _, r := range remedies {
		if lead, line := RenderRemedy(r); line != "" {
			parts = append(parts, lead+" `"+line+"`")
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return ": " + strings.Join(parts, ", or ")
}

// RenderRemedy returns the command line for a remedy and the words that introduce it. Values that
// the user has to choose appear as upper-case placeholders. Both results are empty for an unknown
// action.
func RenderRemedy(r *argonv1.Remedy) (lead, line string) {
	a := cmp.Or(
		adviceExceptions[adviceKey{action: r.GetAction(), argument: r.GetArgument()}],
		adviceExceptions[adviceKey{action: r.GetAction(), kind: r.GetKind()}],
		adviceByAction[r.GetAction()],
	)
	if a.command == "" {
		return "", ""
	}
	noun, argument := r.GetKind(), "ARGUMENT"
	switch noun {
	case "rule":
		noun = "firewall"
	case "snapshot":
		argument = "VOLUME"
	}
	if r.GetAction() == argonv1.RemedyAction_REMEDY_ACTION_ALLOW_IMPORT {
		argument = "HOST:PORT"
	}
	fill := strings.NewReplacer("{kind}", r.GetKind(), "{noun}", noun, "{name}", cmp.Or(r.GetName(), "NAME"), "{arg}", cmp.Or(r.GetArgument(), argument))
	return fill.Replace(a.lead), "argon " + fill.Replace(a.command)
}
