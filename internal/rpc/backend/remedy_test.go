package backend

import (
	"fmt"
	"io"
	"testing"

	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

func TestWithRemedies(t *testing.T) {
	for cause, want := range map[error]string{
		&admission.RecordError{Server: "s2", Err: io.EOF}: " [REMOVE server s2]",
		admission.ErrToken:           " [CREATE token]",
		admission.ErrLabels:          " [UPDATE server labels]",
		admission.ErrNotFormerMember: " [JOIN cluster]",
		identity.ErrUnconfigured:     " [CREATE cluster] [JOIN cluster]",
		mirror.ErrReplicasLost:       " [PROMOTE volume]",
		mirror.ErrCatalogBehind:      " [PROMOTE volume]",
		io.EOF:                       "",
	} {
		err := fmt.Errorf("call: %w", cause)
		if got := resourcetest.Describe(WithRemedies(err)); got != err.Error()+want {
			t.Errorf("got %q, want %q", got, err.Error()+want)
		}
	}
	if err := WithRemedies(nil); err != nil {
		t.Errorf("got %v, want nil", err)
	}
}
