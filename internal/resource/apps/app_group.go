package apps

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// An app can join another app's messaging group (Container.messaging_group) only with consent. The
// app that owns the group must list the joining app in AppSpec.allow_messaging. This rule is
// checked whenever either app is created or updated.

// joinedGroup returns the messaging group that app is about to join, or "" if the app is not
// joining a new group.
func joinedGroup(st *catalog.State, app *catalogv1.App) string {
	group := app.GetSpec().GetTemplate().GetContainer().GetMessagingGroup()
	before := st.Apps.Get(app.GetMeta().GetId()).GetSpec().GetTemplate().GetContainer().GetMessagingGroup()
	if group == before || group == app.GetMeta().GetName() {
		return ""
	}
	return group
}

// checkJoinConsent rejects an app that joins a messaging group without its owner's consent.
func checkJoinConsent(st *catalog.State, app *catalogv1.App) error {
	name, group := app.GetMeta().GetName(), joinedGroup(st, app)
	if group == "" {
		return nil
	}
	owner, ok := resource.ByName(&st.Apps, group)
	if !ok {
		return resource.Errorf(resource.ReasonUnsuitable,
			"app %s: cannot join the messaging group of app %s, which does not exist: create it with --allow-messaging %s",
			name, group, name)
	}
	if !slices.Contains(owner.GetSpec().GetAllowMessaging(), name) {
		return resource.Errorf(resource.ReasonUnsuitable, "app %s: app %s has not allowed it to join its messaging group", name, group).
			Suggest(resource.RemedyWith(resource.ActionAllowMessaging, "app", group, name))
	}
	return nil
}

// checkGroupMembers returns an error if the messaging group that app owns has a member that app
// does not allow. Even a new app can fail this check. It may reuse the name of a removed app whose
// group still has members.
func checkGroupMembers(st *catalog.State, app *catalogv1.App) error {
	name, allowed := app.GetMeta().GetName(), app.GetSpec().GetAllowMessaging()
	for _, member := range allowed {
		if err := resource.CheckName("app", member); err != nil {
			return err
		}
	}
	for _, member := range appplan.GroupMembers(st, name) {
		if !slices.Contains(allowed, member) {
			return resource.Errorf(resource.ReasonInUse,
				"app %s: app %s is in its messaging group and must leave the group before its permission is revoked",
				name, member).
				Suggest(resource.Remedy(resource.ActionLeaveMessagingGroup, "app", member))
		}
	}
	return nil
}

// holdGroupOwner is called when app joins a messaging group. It adds the record of the group's
// owner to txn. The transaction then fails if the owner concurrently withdraws its consent.
func holdGroupOwner(st *catalog.State, app *catalogv1.App, txn *catalog.Txn) {
	if owner, ok := resource.ByName(&st.Apps, joinedGroup(st, app)); ok {
		txn.Touch(owner)
	}
}
