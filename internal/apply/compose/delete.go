package compose

import (
	"context"

	"github.com/compose-spec/compose-go/v2/types"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/apply"
)

// DeletionScope returns the labels that select the resources of a project, and the documents that exempt
// its external resources, which still have these labels if the project once created them. Unlike
// [Convert], it succeeds even if the project cannot run, or if the files that its services refer to are
// gone.
func DeletionScope(ctx context.Context, o Options) (selector map[string]string, exempt []*argonv1.ManifestFile, err error) {
	project, _, err := load(ctx, o, skipServiceFiles)
	if err != nil {
		return nil, nil, err
	}
	c := &converter{project: project, documents: map[documentKey]document{}}
	if c.addExternals(); len(c.documents) == 0 {
		return c.labels(""), nil, nil
	}
	file, err := c.manifest(o.Files[0].GetName())
	return c.labels(""), []*argonv1.ManifestFile{file}, err
}

// addExternals adds a document for each external resource, whether or not a service uses it.
func (c *converter) addExternals() {
	add := func(external types.External, r schema.Object) {
		if external {
			c.add("", r, apply.Directives{External: true})
		}
	}
	for _, v := range c.project.Volumes {
		add(v.External, &argonv1.Volume{Meta: &argonv1.Meta{Name: externalName(v.Name)}})
		add(v.External, &argonv1.Share{Meta: &argonv1.Meta{Name: externalName(v.Name)}})
		add(v.External, &argonv1.Share{Meta: &argonv1.Meta{Name: resourceName(v.Name) + shareSuffix}})
	}
	for _, n := range c.project.Networks {
		add(n.External, &argonv1.Network{Meta: &argonv1.Meta{Name: externalName(n.Name)}})
	}
	for _, s := range c.project.Secrets {
		add(s.External, &argonv1.Secret{Meta: &argonv1.Meta{Name: externalName(s.Name)}})
	}
	for _, s := range c.project.Configs {
		add(s.External, &argonv1.Secret{Meta: &argonv1.Meta{Name: externalName(s.Name)}})
	}
}
