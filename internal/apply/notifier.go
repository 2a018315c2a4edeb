package apply

import (
	"context"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/notifiers/sender"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// readNotifiers includes the webhook URL and the secret, so that a plan can compare them. Plans and
// exports never print these fields.
func (p *State) readNotifiers(ctx context.Context, c Service) error {
	st, err := c.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	for n := range st.Notifiers.Values() {
		// An unreadable secret counts as absent, so that a document can replace it.
		value, _ := secrets.OpenInternal(ctx, c.Env.Secrets, st, sender.SecretName(n))
		spec, err := sender.OpenSpec(ctx, c.Env, st, n)
		if err != nil {
			spec = proto.CloneOf(n.GetSpec())
		}
		p.add(catalog.KindNotifier, n.GetMeta(), &argonv1.CreateNotifierRequest{
			Name: n.GetMeta().GetName(), Spec: spec, Secret: proto.String(string(value)),
		})
	}
	return nil
}

func writeNotifier(ctx context.Context, c Service, s Step, _ *argonv1.ApplyResponse) (err error) {
	as := s.desired.(*argonv1.CreateNotifierRequest)
	if len(s.changes) == 0 {
		_, err = mutate(ctx, c, c.Notifiers.CreateNotifier, as)
		return err
	}
	_, err = mutate(ctx, c, c.Notifiers.SetNotifier, &argonv1.SetNotifierRequest{
		Name: s.Name, Spec: as.GetSpec(), UpdateMask: s.mask(), Revision: s.revision,
		Secret: s.Request.(*argonv1.CreateNotifierRequest).Secret, // nil unless the document has a secret
	})
	return err
}

// comparedCredentials lists the redacted fields whose current values a State holds.
var comparedCredentials = []protoreflect.FullName{
	"argon.v1.SetSecretRequest.value", "argon.v1.SetRegistryRequest.password", "argon.v1.NotifierSpec.webhook_url", "argon.v1.CreateNotifierRequest.secret",
	"argon.v1.CreateBackupTargetRequest.credentials",
}
