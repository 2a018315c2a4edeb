package compose

import (
	"cmp"
	"fmt"
	"path"

	"github.com/compose-spec/compose-go/v2/types"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/host/runopts"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// executableMode is the mode of a config whose local file is executable.
const executableMode = "0555"

// mountSecrets translates a service's secrets and configs. Argon stores both as secrets.
func (c *converter) mountSecrets(s *service) {
	for _, ref := range s.Secrets {
		object := types.FileObjectConfig(c.project.Secrets[ref.Source])
		c.mountSecret(s, "secrets", "/run/secrets", types.FileReferenceConfig(ref), object)
	}
	for _, ref := range s.Configs {
		object := types.FileObjectConfig(c.project.Configs[ref.Source])
		if !object.External {
			object.Name += "_config" // A secret may have the same name.
		}
		c.mountSecret(s, "configs", "/", types.FileReferenceConfig(ref), object)
	}
}

// mountSecret mounts an object of a top-level section. A relative target is resolved against dir.
func (c *converter) mountSecret(s *service, section, dir string, ref types.FileReferenceConfig, object types.FileObjectConfig) {
	origin, key := section+"."+ref.Source, s.key(section)
	use := &argonv1.SecretRef{
		Name: resourceName(object.Name), Path: path.Clean(cmp.Or(ref.Target, ref.Source)), Uid: c.ownerID(key, ref.UID),
		Gid: c.ownerID(key, ref.GID),
	}
	if !path.IsAbs(use.GetPath()) {
		use.Path = path.Join(dir, use.GetPath())
	}
	if object.External {
		use.Name = externalName(object.Name)
		c.add(origin, &argonv1.Secret{Meta: &argonv1.Meta{Name: use.GetName()}}, apply.Directives{External: true})
	} else if file, err := c.contentOf(object); c.check(origin, err) {
		meta := &argonv1.Meta{Name: use.GetName(), Labels: c.labels(origin, object.Labels)}
		c.add(origin, secrets.New(meta, file.content), apply.Directives{})
		if object.File != "" {
			c.warnIfOutside(origin, object.File)
		}
		if file.isExecutable() {
			use.Mode = executableMode
		}
	}
	if ref.Mode != nil {
		use.Mode = fmt.Sprintf("%04o", int64(*ref.Mode))
	}
	s.container.Secrets = append(s.container.Secrets, use)
}

func (c *converter) contentOf(object types.FileObjectConfig) (localFile, error) {
	value, isSet := c.project.Environment[object.Environment]
	switch {
	case object.File != "":
		return readLocalFile(object.File)
	case object.Environment != "" && !isSet && object.Content == "":
		return localFile{}, fmt.Errorf("the variable %s is not set", object.Environment)
	}
	return localFile{content: []byte(cmp.Or(object.Content, value))}, nil
}

// ownerID parses an optional user or group ID.
func (r *report) ownerID(key, text string) *uint32 {
	if text == "" {
		return nil
	}
	id, err := runopts.ParseID(text)
	r.check(key, err)
	return &id
}
