package compose

import (
	"bytes"
	"encoding/json"
	"maps"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/bytesize"
)

// extensionKey holds the settings that Compose has no key for. Docker Compose ignores it.
const extensionKey = "x-argon"

// projectExtension is the extension at the top level.
type projectExtension struct {
	// Memory is the memory limit of the services that set none.
	Memory size `json:"memory"`
	// VolumeSize is the size of the volumes that set none.
	VolumeSize size `json:"volume_size"`
}

// volumeExtension is the extension of a named volume.
type volumeExtension struct {
	Size     size   `json:"size"`
	Replicas uint32 `json:"replicas"`
	Store    string `json:"store"`
	// Shared forces a share, even if only one instance uses the volume.
	Shared bool `json:"shared"`
}

// size is a number of bytes, written like "20GiB".
type size uint64

func (s *size) UnmarshalJSON(text []byte) error {
	n, err := bytesize.Parse(strings.Trim(string(text), `"`))
	*s = size(n)
	return err
}

// readExtension decodes the extension of the object at a key, if there is one.
func (r *report) readExtension(key string, extensions types.Extensions, into any) {
	key = strings.TrimPrefix(key+"."+extensionKey, ".")
	text, err := json.Marshal(extensions[extensionKey])
	if r.check(key, err) {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.DisallowUnknownFields()
		r.check(key, decoder.Decode(into))
	}
}

// routesKey is the key in a service's extension that is not a field of an app's spec.
const routesKey = "routes"

// routeExtension is an element of the list at routesKey.
type routeExtension struct {
	// Host may end with a path prefix.
	Host  string   `json:"host"`
	Port  uint32   `json:"port"`
	Allow []string `json:"allow"`
}

// routes returns the unchecked value at routesKey, or nil.
func (s *service) routes() any {
	fields, _ := s.Extensions[extensionKey].(map[string]any)
	return fields[routesKey]
}

// addRoutes adds the routes in a service's extension.
func (c *converter) addRoutes(s *service) {
	var extension struct {
		Routes []routeExtension `json:"routes"`
	}
	c.readExtension(s.key(), types.Extensions{extensionKey: map[string]any{routesKey: s.routes()}}, &extension)
	for i, r := range extension.Routes {
		origin := s.key(extensionKey, routesKey, strconv.Itoa(i))
		name, host, prefix := record.ParseRoute(r.Host)
		if host == "" || r.Port == 0 {
			c.fail(origin, "a route needs a host and the container's port")
			continue
		}
		spec := &argonv1.RouteSpec{Host: host, PathPrefix: prefix, App: s.app.GetMeta().GetName(), Port: r.Port, AllowedSources: r.Allow}
		c.add(origin, &argonv1.Route{Meta: &argonv1.Meta{Name: name, Labels: c.labels(origin)}, Spec: spec}, apply.Directives{Replace: true})
	}
}

// applyExtension overrides fields of the app's spec with those in the service's extension.
func (s *service) applyExtension() {
	spec, ok := s.Extensions[extensionKey]
	if !ok {
		return
	}
	if fields, ok := spec.(map[string]any); ok {
		fields = maps.Clone(fields)
		delete(fields, routesKey)
		spec = fields
	}
	text, err := json.Marshal(map[string]any{"kind": catalog.KindApp, "name": s.app.GetMeta().GetName(), "spec": spec})
	if !s.check(s.key(extensionKey), err) {
		return
	}
	documents, err := apply.Read(extensionKey, text)
	if s.check(s.key(), err) {
		documents[0].Merge(s.app)
	}
}
