package command

import (
	"cmp"
	"regexp"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// adviceByAction maps each action that the API can suggest after an error to the default template
// for the CLI's advice. A template is a phrase with one command in backquotes.
//
// A template can contain the placeholders {kind}, {name}, {noun}, {arg} and {flags}. {noun} is the
// command group for the resource kind. {arg} is the action's argument, and {arg=TEXT} defaults to
// TEXT if there is no argument. {flags} turns an argument of the form "a=1,b=2" into flags.
var adviceByAction = map[argonv1.RemedyAction]string{
	argonv1.RemedyAction_REMEDY_ACTION_LIST:                   "see `argon {noun} ls`",
	argonv1.RemedyAction_REMEDY_ACTION_LIST_SNAPSHOTS:         "see `argon snapshot ls {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_LIST_REVISIONS:         "see `argon app history {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_SHOW:                   "see `argon {noun} show {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_READ_HELP:              "see `argon help {noun}`",
	argonv1.RemedyAction_REMEDY_ACTION_CREATE:                 "create the {kind} with `argon {noun} create {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_RUN_APP_IMAGE:          "use `argon {noun} run {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_UPDATE:                 "use `argon {noun} set {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_REMOVE:                 "remove the {kind} with `argon {noun} rm {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_REMOVE_KEEPING_VOLUMES: "remove the machine with `argon machine rm {name} --keep-volumes`",
	argonv1.RemedyAction_REMEDY_ACTION_START:                  "start the {kind} with `argon {noun} start {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_STOP:                   "stop the machine with `argon machine stop {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_FORCE_STOP:             "discard the saved memory with `argon machine stop {name} --force`",
	argonv1.RemedyAction_REMEDY_ACTION_RESUME:                 "resume the machine with `argon machine resume {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_CLONE_CHECKPOINT: "create a new machine from the checkpoint with " +
		"`argon machine clone MACHINE NEWNAME --checkpoint {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_OPEN_CONSOLE:          "see `argon machine console {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_CANCEL_MIGRATION:      "cancel the migration with `argon machine migrate {name} --cancel`",
	argonv1.RemedyAction_REMEDY_ACTION_INSERT_MEDIUM:         "insert an image with `argon machine {arg} insert {name} IMAGE`",
	argonv1.RemedyAction_REMEDY_ACTION_DETACH_VOLUME:         "detach the volume with `argon machine set {name} --detach {arg}`",
	argonv1.RemedyAction_REMEDY_ACTION_CHANGE_ADDRESS:        "change the machine's address with `argon machine network set {name} {arg},ip=IP`",
	argonv1.RemedyAction_REMEDY_ACTION_SCALE:                 "scale the app with `argon app scale {name} INSTANCES`",
	argonv1.RemedyAction_REMEDY_ACTION_ALLOW_MESSAGING:       "allow membership with `argon app update {name} --allow-messaging {arg}`",
	argonv1.RemedyAction_REMEDY_ACTION_LEAVE_MESSAGING_GROUP: "remove the member with `argon app update {name} --messaging-group=`",
	argonv1.RemedyAction_REMEDY_ACTION_EXPORT_SNAPSHOT:       "export a snapshot with `argon volume export {name}/SNAPSHOT FILE`",
	argonv1.RemedyAction_REMEDY_ACTION_FLATTEN:               "flatten a clone with `argon volume flatten {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_SCRUB:                 "if another replica is intact, repair the volume with `argon volume scrub {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_ROLL_BACK:             "roll the volume back with `argon snapshot rollback {name} {arg}`",
	argonv1.RemedyAction_REMEDY_ACTION_DRAIN:                 "move the machines with `argon server drain {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_EVACUATE:              "move the data with `argon server drain {name} --evacuate`",
	argonv1.RemedyAction_REMEDY_ACTION_MEET:                  "if the server already runs at the new address, use `argon server meet {arg}`",
	argonv1.RemedyAction_REMEDY_ACTION_JOIN:                  "join an existing cluster with `argon join ADDRESS TOKEN`",
	argonv1.RemedyAction_REMEDY_ACTION_RECOVER:               "if the voters are permanently lost, see `argon help cluster recover`",
	argonv1.RemedyAction_REMEDY_ACTION_RESTORE:               "if that cluster is lost, see `argon help cluster restore`",
	argonv1.RemedyAction_REMEDY_ACTION_TRUST:                 "let servers mount the volume with `argon volume trust {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_ALLOW_IMPORT: "if you trust the destination, " +
		"allow it with `argon cluster set --add-import-allow {arg=HOST:PORT}`",
	argonv1.RemedyAction_REMEDY_ACTION_IMPORT_MACHINE: "import all disks with `argon machine import {name} FILE`",
	argonv1.RemedyAction_REMEDY_ACTION_PROMOTE:        "if no replica can come back, see `argon help volume promote`",
	argonv1.RemedyAction_REMEDY_ACTION_CHOOSE_REPLICA: "choose this one with `argon volume promote {name} {arg=SERVER} --accept-loss`",
	argonv1.RemedyAction_REMEDY_ACTION_ADOPT:          "see `argon volume orphans`, then `argon volume adopt`",
	argonv1.RemedyAction_REMEDY_ACTION_ADD_DISK:       "connect it and run `argon disk add`",
	argonv1.RemedyAction_REMEDY_ACTION_REMOVE_LOST:    "remove it with `argon {noun} rm {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_LIST_EVENTS:    "see `argon events --kind {kind}`",
	argonv1.RemedyAction_REMEDY_ACTION_SET_CPU_LEVEL:  "`argon cluster set --cpu {arg=LEVEL}` raises the level and excludes that server",
	argonv1.RemedyAction_REMEDY_ACTION_RENEW:          "run `argon client renew` on it",
	argonv1.RemedyAction_REMEDY_ACTION_REBALANCE:      "see `argon balance run`",
	argonv1.RemedyAction_REMEDY_ACTION_JOIN_NETWORK:   "connect them with `argon machine network add {name} {arg=NETWORK}`",
	argonv1.RemedyAction_REMEDY_ACTION_PUBLISH_PORT:   "publish a port with `argon machine set {name} --publish`",
	argonv1.RemedyAction_REMEDY_ACTION_ASK_VOTER:      "run `argon status` on {name}",
	argonv1.RemedyAction_REMEDY_ACTION_CONFIRM_OFF:    "reconnect the server, or power it off and run `argon server confirm-off {name}`",
	argonv1.RemedyAction_REMEDY_ACTION_LOG_IN:         "log in with `argon login`",
	argonv1.RemedyAction_REMEDY_ACTION_ALLOW_HOST_ACCESS: "a cluster admin can allow it with " +
		"`argon project set {name} --allow {arg=emulation}`",
	argonv1.RemedyAction_REMEDY_ACTION_CHANGE_HARDWARE: "use `argon machine set {name} {flags}`",
}

// adviceKey selects the template of a suggested command. It combines a RemedyAction with either the
// resource kind or the action's argument.
type adviceKey struct {
	action         argonv1.RemedyAction
	kind, argument string
}

// adviceExceptions holds the advice templates that override the defaults in adviceByAction.
var adviceExceptions = map[adviceKey]string{
	{action: argonv1.RemedyAction_REMEDY_ACTION_STOP, kind: "app"}:               "stop it with `argon app stop {name}`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_LIST_SNAPSHOTS, kind: "machine"}: "see `argon snapshot ls --machine {name}`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_SHOW, kind: "cluster"}:           "see `argon status`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_RESUME, kind: "cluster"}:         "end the pause with `argon cluster ha resume`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "cluster"}:         "create a cluster with `argon init`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "secret"}:          "create the secret with `argon secret set {name}`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "token",
	}: "create a token on that server with `argon token create`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "client",
	}: "create a certificate on a server with `argon client create {name} DIR`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "machine"}: "use `argon machine create {name}`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "backup",
	}: "create a backup with `argon backup create {name}`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "backup-target",
	}: "add a target with `argon backup target add {name} URL`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, kind: "backup-policy",
	}: "create a policy with `argon backup policy create {name} --target TARGET --schedule CRON`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, kind: "backup-target",
	}: "remove the target with `argon backup target rm {name}`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, kind: "backup-policy",
	}: "remove the policy with `argon backup policy rm {name}`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, kind: "backup-job",
	}: "cancel the job with `argon backup job cancel {name}`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, kind: "snapshot",
	}: "remove the snapshot with `argon snapshot rm {arg=VOLUME} {name}`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "replicas"}: "use `argon volume set {name} --replicas N`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "roles"}:    "use `argon server set {name} --roles ROLES`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_CREATE, argument: "range",
	}: "create a network with an address range with `argon network create {name} --range RANGE`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "labels",
	}: "set the labels after joining with `argon server set {name} --label KEY=VALUE`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "cpu",
	}: "change the CPU level with `argon cluster set --cpu LEVEL`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "max-unpacked-image",
	}: "raise the limit with `argon cluster set --max-unpacked-image SIZE`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_LIST, kind: "profile"}:            "see `argon machine profile ls`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_SHOW, argument: "settings"}:       "see `argon cluster show`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "balance"}:      "see `argon cluster set --balance`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "balance-auto"}: "see `argon cluster set --balance auto`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "fewer-replicas",
	}: "to shrink the cluster, lower its replica count with `argon volume set --replicas`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "ports"}:   "change its ports with `argon floating-ip set`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_UPDATE, argument: "storage"}: "move the clones first with `argon volume set`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_FLATTEN, argument: "clones"}: "`argon volume flatten` them",
	{action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, kind: "client"}:      "remove it with `argon client rm {name}`",
	{action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, kind: "disk"}:        "`argon disk rm` to forget it",
	{action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE_LOST, kind: "disk"}:   "run `argon disk rm` if it is lost",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE_LOST, kind: "server",
	}: "start it, or `argon server rm --force` it if it is permanently lost",
	{action: argonv1.RemedyAction_REMEDY_ACTION_ADD_DISK, argument: "adopted"}: "use `argon disk add` to take it back",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_ADD_DISK, argument: "orphaned",
	}: "add its disk to another server with `argon disk add`, or remove the volume",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_RESTORE, kind: "record",
	}: "if this warning stays, see `argon help cluster restore`",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_PROMOTE, argument: "stale",
	}: "if none can come back, `argon volume promote {name} SERVER` trusts a stale one and loses the writes that it missed",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_LIST_EVENTS, argument: "scrub",
	}: "see `argon events --kind volume` for the locations, then check the data, roll the volume back, or delete the snapshot",
	{
		action: argonv1.RemedyAction_REMEDY_ACTION_SET_CPU_LEVEL, argument: "auto",
	}: "`argon cluster set --cpu auto` selects the level common to all servers",
}

// nounByKind maps a resource kind to its CLI command group, for the kinds where the two names
// differ.
var nounByKind = map[string]string{
	"firewall-rule": "firewall",
	"backup-target": "backup target", "backup-policy": "backup policy", "backup-job": "backup job",
}

// NounOf returns the command group of a resource kind.
func NounOf(kind string) string { return cmp.Or(nounByKind[kind], kind) }

// placeholder matches {KEY} or {KEY=DEFAULT} in a template.
var placeholder = regexp.MustCompile(`\{[^}]+\}`)

// describeRemedies formats the actions that the server suggests, as text to append to an error or a
// warning. It returns "" if this CLI version recognizes none of the actions.
func describeRemedies(remedies []*argonv1.Remedy) string {
	var parts []string
	for _, r := range remedies {
		if phrase := RenderRemedy(r); phrase != "" {
			parts = append(parts, phrase)
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return ": " + strings.Join(parts, ", or ")
}

// RenderRemedy returns a phrase with the CLI command for an action that the server suggests. It
// returns "" for an unknown action. Values that the user has to choose appear as upper-case
// placeholders.
func RenderRemedy(r *argonv1.Remedy) string {
	template := cmp.Or(
		adviceExceptions[adviceKey{action: r.GetAction(), argument: r.GetArgument()}],
		adviceExceptions[adviceKey{action: r.GetAction(), kind: r.GetKind()}],
		adviceByAction[r.GetAction()],
	)
	values := map[string]string{
		"kind":  r.GetKind(),
		"noun":  NounOf(r.GetKind()),
		"name":  cmp.Or(r.GetName(), "NAME"),
		"arg":   r.GetArgument(),
		"flags": "--" + strings.NewReplacer("=", " ", ",", " --").Replace(r.GetArgument()),
	}
	if project, name, ok := strings.Cut(r.GetName(), "/"); ok && catalog.OwnedByProjects(r.GetKind()) {
		template, values["name"] = InProject(template, project), name
	}
	return placeholder.ReplaceAllStringFunc(template, func(match string) string {
		key, fallback, _ := strings.Cut(strings.Trim(match, "{}"), "=")
		return cmp.Or(values[key], fallback, "ARGUMENT")
	})
}

// projectCommand matches the start of a suggested command that acts in a project.
var projectCommand = regexp.MustCompile(
	"`argon (machine|app|volume|snapshot|checkpoint|share|image|secret|network|floating-ip|firewall|route|registry) ",
)

// InProject adds --project to the commands that text suggests. Without the flag, a copied command
// would act on an object of the same name in another project.
func InProject(text, project string) string {
	return projectCommand.ReplaceAllString(text, "`argon --project "+project+" $1 ")
}
