package rpc

import (
	"testing"

	"connectrpc.com/connect"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
)

func TestExternalShareGrants(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Admin, "shop")
	const spec = `{"smb": "//nas/media", "username": "argon", "password": "hunter2"}`
	const readOnly, writable = `, "shares": [{"external": "nas", "path": "/m", "readOnly": true}]`,
		`, "shares": [{"external": "nas", "path": "/m"}]`
	const hostNetwork = `{"name": "b", "spec": {"template": {"container": {"imageId": "app", "hostNetwork": true}%s}}}`
	nas := func(spec string) string { return resourceField("external-share", `"name": "nas"`, spec) }

	editor.fails("permission_denied", "CreateResource", "{%s}", nas(spec))
	editor.fails("has not granted", "CreateApp", newApp, "a", readOnly) // The error is the same before and after.
	w.root.create("external-share", "nas", spec)
	editor.fails("has not granted", "CreateApp", newApp, "a", readOnly)
	if res := editor.ok("ListResources", `{"kind": "external-share"}`); res.has("nas") {
		t.Errorf("the project sees a share that it may not use: %s", res)
	}

	w.root.ok("UpdateResource", "{%s}", nas(`{"projects": ["shop", "default"]}`))
	editor.ok("CreateApp", newApp, "a", writable)
	editor.fails("only an app", "CreateMachine", newMachine, "m", writable)
	if res := editor.ok("ListResources", `{"kind": "external-share"}`); !res.has("//nas") || res.has("default") || res.has("argon") {
		t.Errorf("got %s, want the share without its grants and its user", res)
	}
	if res := w.root.ok("ListResources", `{"kind": "external-share"}`); res.has("hunter2") || !res.has("shop/a") {
		t.Errorf("got %s, want the app and no password", res)
	}
	w.root.fails("keeps its grant until app shop/a", "UpdateResource", "{%s}", nas(`{"projects": ["default"]}`))
	w.root.fails("set the password", "UpdateResource", "{%s}", nas(`{"smb": "//other/media"}`))
	w.root.fails("used by app shop/a", "DeleteResource", `{"kind": "external-share", "name": "nas"}`)
	editor.fails("not allowed in project shop", "CreateApp", hostNetwork, "")
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_HOST_NETWORK"]}}`)
	editor.fails("only a cluster admin", "CreateApp", hostNetwork, writable)
	editor.ok("CreateApp", hostNetwork, "")
}

func TestConfinedServerGetsNoUnusedPassword(t *testing.T) {
	w := confinedFixture(t)
	_, err := call(t, w.as(serverB).peer.FetchSecretValue, &peerv1.FetchSecretValueRequest{MachineId: "MB", ExternalShare: "nas"})
	wantError(t, err, connect.CodePermissionDenied, "does not mount")
}
