package protolimit

import (
	"context"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

func TestConnectOption(t *testing.T) {
	type txn = etcdserverpb.TxnRequest
	echo := func(_ context.Context, req *connect.Request[txn]) (*connect.Response[txn], error) {
		return connect.NewResponse(req.Msg), nil
	}
	server := httptest.NewServer(connect.NewUnaryHandler("/s/M", echo, Elements(10).ConnectOption()))
	defer server.Close()
	get := &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestRange{RequestRange: &etcdserverpb.RangeRequest{}}}
	for _, tt := range []struct {
		name    string
		request *txn
		refused bool
	}{
		{"small", &txn{Success: slices.Repeat([]*etcdserverpb.RequestOp{get}, 4)}, false},
		{"long list", &txn{Compare: slices.Repeat([]*etcdserverpb.Compare{{}}, 11)}, true},
		{"messages inside list elements", &txn{Success: slices.Repeat([]*etcdserverpb.RequestOp{get}, 6)}, true},
	} {
		for format, options := range map[string][]connect.ClientOption{"binary": nil, "JSON": {connect.WithProtoJSON()}} {
			t.Run(tt.name+"/"+format, func(t *testing.T) {
				client := connect.NewClient[txn, txn](server.Client(), server.URL+"/s/M", options...)
				res, err := client.CallUnary(t.Context(), connect.NewRequest(tt.request))
				if tt.refused && (err == nil || !strings.Contains(err.Error(), "too complex")) {
					t.Errorf("error = %v, want a refusal", err)
				}
				if !tt.refused && (err != nil || !proto.Equal(res.Msg, tt.request)) {
					t.Errorf("got %v, %v; want the request back", res, err)
				}
			})
		}
	}
}

func FuzzUnmarshal(f *testing.F) {
	f.Add([]byte("\x0a\x00\x12\x02\x0a\x00"))
	f.Add([]byte(strings.Repeat("\x0a\x00", 11)))
	f.Fuzz(func(t *testing.T, wire []byte) {
		txn := &etcdserverpb.TxnRequest{}
		err := Elements(10).Unmarshal(wire, txn)
		if n := len(txn.GetCompare()) + len(txn.GetSuccess()) + len(txn.GetFailure()); n > 10 {
			t.Errorf("decoded %d elements (error: %v), want at most 10", n, err)
		}
	})
}
