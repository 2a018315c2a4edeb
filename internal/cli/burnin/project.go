package burnin

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
)

// This file creates and removes the burn-in's project.

const (
	// project has a fixed name, so that it also prevents two burn-ins from running at once.
	project = "burn-in"
	// marker is the project's description. A project without it belongs to a user, and is never touched.
	marker = "temporary project of argon cluster burn-in"
)

// createProject ignores an interruption, because the caller removes the project only if createProject succeeds.
func (b *burnIn) createProject(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), b.timeout)
	defer cancel()
	p := &argonv1.Project{Meta: &argonv1.Meta{Name: project}, Spec: &argonv1.ProjectSpec{Description: marker}}
	_, _, err := client.Create(ctx, b.api, p)
	if connect.CodeOf(err) == connect.CodeAlreadyExists {
		return errors.New("project " + project + " exists: if no other burn-in is running, " +
			"remove it with `argon cluster burn-in --clean`")
	}
	return err
}

// removeProject removes the project with all its contents. It removes users before the objects that they use.
func (b *burnIn) removeProject(ctx context.Context) error {
	p, err := client.Get[*argonv1.Project](ctx, b.api, project)
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	} else if err != nil {
		return err
	}
	if p.GetSpec().GetDescription() != marker {
		return fmt.Errorf("project %s was not created by a burn-in, and is left alone", project)
	}
	for _, kind := range []string{"machine", "app", "share", "volume", "image"} {
		if err := b.removeAll(ctx, kind); err != nil {
			return command.WithAdvice(err, "retry with `argon cluster burn-in --clean`")
		}
	}
	return client.Delete[*argonv1.Project](ctx, b.api, project)
}

func (b *burnIn) removeAll(ctx context.Context, kind string) error {
	list, err := b.api.Resources.ListResources(ctx, &argonv1.ListResourcesRequest{Kind: kind})
	for _, r := range list.GetResources() {
		meta := schema.Unwrap(r).GetMeta()
		if meta.GetManagedBy() != "" {
			continue
		}
		req := &argonv1.DeleteResourceRequest{Kind: kind, Name: meta.GetName(), Force: true, AcceptLoss: true}
		if _, err := b.api.Resources.DeleteResource(ctx, req); !isGone(err) {
			return err
		}
	}
	return err
}

// isGone reports whether the result of a removal means that the object no longer exists.
func isGone(err error) bool { return err == nil || connect.CodeOf(err) == connect.CodeNotFound }
