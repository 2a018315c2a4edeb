package apply

import "testing"

func TestGroupOwnerIsAppliedFirst(t *testing.T) {
	const file = "kind: app\nname: billing\nspec: {template: {container: {messagingGroup: shop}}}\n---\nkind: app\nname: shop\nspec: {allowMessaging: [billing]}"
	list, err := Read("f", []byte(file))
	if err != nil {
		t.Fatal(err)
	}
	if err := Sort(list); err != nil || list[0].Name != "shop" {
		t.Errorf("got order %v and error %v, want shop first", list, err)
	}
}
