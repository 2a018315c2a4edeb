package app

import (
	"context"
	"fmt"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/image"
)

func imageSource(source, app string, pull argonv1.PullPolicy) imagecmd.AppSource {
	return imagecmd.AppSource{Source: source, Format: image.App, Pull: pull, Workload: app}
}

// resolveUpdate resolves the image of an update, or returns no name if the image is unchanged. A pull
// policy without a source applies to the reference from which the app's image was pulled.
func resolveUpdate(ctx context.Context, sess *session.Session, c *client.Client, a imagecmd.AppSource) (name, imported string, err error) {
	if a.Source == "" && a.Pull != argonv1.PullPolicy_PULL_POLICY_UNSPECIFIED {
		a.Source, err = currentReference(ctx, c, a.Workload)
	}
	if a.Source == "" || err != nil {
		return "", "", err
	}
	return a.Resolve(ctx, sess, c)
}

func currentReference(ctx context.Context, c *client.Client, name string) (string, error) {
	current, err := client.Get[*argonv1.App](ctx, c, name)
	if err != nil {
		return "", err
	}
	res, err := client.Get[*argonv1.Image](ctx, c, current.GetStatus().GetImage())
	if err != nil {
		return "", err
	}
	reference, pulled := strings.CutPrefix(res.GetStatus().GetSource(), image.RegistryScheme)
	if !pulled || len(res.GetStatus().GetTags()) > 1 {
		return "", fmt.Errorf("app %s: its image was not pulled from a registry, or has several tags: "+
			"use --pull together with --image", name)
	}
	return reference, nil
}
