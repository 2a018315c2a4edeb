package apps

import (
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// TestAppVolumesMustBePlaceable checks that an app whose volumes cannot be placed anywhere is
// rejected instead of waiting forever.
func TestAppVolumesMustBePlaceable(t *testing.T) {
	app := &catalogv1.App{Spec: &argonv1.AppSpec{Volumes: []*argonv1.AppVolume{{Name: "d", Path: "/d", Storage: &argonv1.Storage{Class: "tape"}}}}}
	resourcetest.WantError(t, checkVolumesAvailable(catalog.NewState(), app), connect.CodeInvalidArgument, "no disk has class")
}
