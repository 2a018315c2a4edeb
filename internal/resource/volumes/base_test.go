package volumes

import (
	"reflect"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// A new machine's disk and floppy can be based on the same image.
func TestOneImageForTwoVolumes(t *testing.T) {
	st := resourcetest.NewState("a")
	st.Images.Put("dos", &catalogv1.Image{Meta: &argonv1.Meta{Id: catalog.NewID(), Name: "dos", Revision: 1}, SizeBytes: 1440 << 10})
	st = st.Relink()
	txn := &catalog.Txn{}
	for _, medium := range []argonv1.Medium{argonv1.Medium_MEDIUM_UNSPECIFIED, argonv1.Medium_MEDIUM_FLOPPY} {
		if _, err := baseOf(st, txn, CreateOptions{Name: "v", Image: "dos", Medium: medium}); err != nil {
			t.Fatal(err)
		}
	}
	// A transaction that writes a record twice cannot be committed.
	if n := reflect.ValueOf(txn).Elem().FieldByName("changes").Len(); n != 1 {
		t.Errorf("the transaction writes the image %d times, want once", n)
	}
}
