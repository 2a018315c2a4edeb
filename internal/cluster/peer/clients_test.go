package peer

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"

	"connectrpc.com/connect"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/types/known/anypb"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestPeersLimitResponses(t *testing.T) {
	p := peersOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if encoding := r.Header.Get("Accept-Encoding"); encoding != "identity" {
			t.Errorf("%s asks for a response in %s, which slows down copies", r.URL.Path, encoding)
		}
		connect.NewUnaryHandlerSimple(r.URL.Path, func(context.Context, *peerv1.FetchImageRequest) (*peerv1.FetchImageResponse, error) {
			return &peerv1.FetchImageResponse{Data: make([]byte, 9<<20)}, nil
		}).ServeHTTP(w, r)
	}))
	// Ignore the errors. These client constructors fail only for an unknown server.
	machines, _ := Service(p, "s", argonv1connect.NewMachineServiceClient)
	apps, _ := Service(p, "s", argonv1connect.NewAppServiceClient)
	volumes, _ := Service(p, "s", argonv1connect.NewVolumeServiceClient)
	servers, _ := Service(p, "s", argonv1connect.NewServerServiceClient)
	images, _ := Service(p, "s", argonv1connect.NewImageServiceClient)
	ctx := t.Context()
	for name, err := range map[string]error{
		"by record": errorOf(p.PeerAt(p.server("s")).FetchSecretKey(ctx, &peerv1.FetchSecretKeyRequest{})),
		"machines":  errorOf(machines.StartMachine(ctx, &argonv1.StartMachineRequest{})),
		"apps":      errorOf(apps.StartApp(ctx, &argonv1.StartAppRequest{})),
		"volumes":   errorOf(volumes.ScrubVolume(ctx, &argonv1.ScrubVolumeRequest{})),
		"servers":   errorOf(servers.ListServers(ctx, &argonv1.ListServersRequest{})),
		"images":    errorOf(images.PruneImages(ctx, &argonv1.PruneImagesRequest{})),
	} {
		if connect.CodeOf(err) != connect.CodeResourceExhausted {
			t.Errorf("%s: got %v, want the response refused for its size", name, err)
		}
	}
}

func TestCallsForUsersHaveTheirOwnConnection(t *testing.T) {
	sources := make(chan string, 2)
	p := peersOf(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { sources <- r.RemoteAddr }))
	own, _ := p.Peer("s")
	relayed, _ := Service(p, "s", argonv1connect.NewServerServiceClient)
	_, _ = own.FetchSecretKey(t.Context(), &peerv1.FetchSecretKeyRequest{})
	_, _ = relayed.ListServers(t.Context(), &argonv1.ListServersRequest{})
	if first := <-sources; first == <-sources {
		t.Errorf("both calls came from %s", first)
	}
}

func TestPeersLimitTheElementsOfResponses(t *testing.T) {
	p := peersOf(t, connect.NewUnaryHandlerSimple("/",
		func(context.Context, *peerv1.ReadAccessLogRequest) (*peerv1.ReadAccessLogResponse, error) {
			res := &peerv1.ReadAccessLogResponse{}
			res.ProtoReflect().SetUnknown(bytes.Repeat([]byte("\x0a\x00"), int(maxPeerElements)+1)) // Each pair is an element of field 1.
			return res, nil
		}))
	peer, _ := p.Peer("s")
	res, err := peer.ReadAccessLog(t.Context(), &peerv1.ReadAccessLogRequest{})
	if connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("%d elements were decoded, with the error %v", len(res.GetRequests()), err)
	}
}

func TestPeersLimitTheElementsOfErrors(t *testing.T) {
	p := peersOf(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		failure := connect.NewError(connect.CodeInternal, errors.New("failed"))
		detail, _ := connect.NewErrorDetail(&anypb.Any{}) // It fails only if it has to encode the message.
		for range maxPeerElements + 1 {
			failure.AddDetail(detail)
		}
		_ = connect.NewErrorWriter().Write(w, r, failure) // The client may hang up.
	}))
	peer, _ := p.Peer("s")
	_, err := peer.ReadAccessLog(t.Context(), &peerv1.ReadAccessLogRequest{})
	if failure, ok := errors.AsType[*connect.Error](err); !ok || len(failure.Details()) > 0 {
		t.Errorf("got the error %v, want one without details", err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

// A compromised server must not be able to use an HTTP redirect to send a peer's requests to that
// peer's own loopback interface.
func TestPeersFollowNoRedirects(t *testing.T) {
	internal := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the redirect was followed") }))
	defer internal.Close()
	p := peersOf(t, http.RedirectHandler(internal.URL, http.StatusSeeOther))
	servers, _ := Service(p, "s", argonv1connect.NewServerServiceClient)
	if _, err := servers.ListServers(t.Context(), &argonv1.ListServersRequest{}); err == nil {
		t.Error("the call succeeded")
	}
}

// peersOf returns a Clients that reaches the given handler as the API of every server.
func peersOf(t *testing.T, handler http.Handler) *Clients {
	api := httptest.NewUnstartedServer(handler)
	api.EnableHTTP2 = true
	api.StartTLS()
	t.Cleanup(api.Close)
	at := netip.MustParseAddrPort(api.Listener.Addr().String())
	p := &Clients{
		server: func(string) *argonv1.Server {
			return &argonv1.Server{Address: at.Addr().String(), ApiPort: uint32(at.Port()), Roles: record.AllRoles()}
		},
		config: func(string, ...string) *tls.Config {
			return api.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
		},
	}
	t.Cleanup(p.Close)
	return p
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
