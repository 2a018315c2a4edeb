package rpc

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/controller/taskloop"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/resource/tasks"
)

// taskFixture is a fixture that records tasks and runs the leader's task loop.
type taskFixture struct {
	*fixture
	api   *API
	tasks argonv1connect.TaskServiceClient
	watch argonv1connect.WatchServiceClient
}

func newTaskFixture(t *testing.T) taskFixture {
	w := taskFixture{fixture: newFixture(t)}
	w.api = New(w.local, w.env.Log)
	t.Cleanup(w.api.StartTasks(t.Context()))
	var leader sync.WaitGroup
	leader.Go(func() {
		_ = taskloop.Leader{Store: w.store, View: w.view, Now: time.Now, Log: w.env.Log}.Run(t.Context())
	})
	t.Cleanup(leader.Wait)
	handler := ForSocket(w.api.Handler())
	w.serve(handler)
	s := httptest.NewServer(handler)
	t.Cleanup(s.Close)
	w.tasks = argonv1connect.NewTaskServiceClient(s.Client(), s.URL, connect.WithProtoJSON())
	w.watch = argonv1connect.NewWatchServiceClient(s.Client(), s.URL)
	return w
}

func (w taskFixture) awaitTask(description, state string) (task *argonv1.Task) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	_, err := w.env.Await(ctx, func(st *catalog.State) bool {
		for task = range st.Tasks.Values() {
			if task.GetDescription() == description && record.FormatEnum(task.GetState()) == state {
				return true
			}
		}
		return false
	})
	if err != nil {
		w.t.Fatalf("task %q is not %s; the last task is %v", description, state, task)
	}
	return task
}

func (w taskFixture) cancelTask(task *argonv1.Task) error {
	_, err := call(w.t, w.tasks.CancelTask, &argonv1.CancelTaskRequest{Name: task.GetMeta().GetName()})
	return err
}

func (w taskFixture) createUpload(name string, size int) (*argonv1.CreateUploadResponse, error) {
	return call(w.t, w.tasks.CreateUpload, &argonv1.CreateUploadRequest{Header: &argonv1.ImportImageRequest_Header{Name: name, Format: "raw", SizeBytes: uint64(size)}})
}

// asUser returns the context of a new user that has one role.
func (w taskFixture) asUser(name, project string, role authz.Role) context.Context {
	ctx := w.t.Context()
	user := &catalogv1.User{Meta: &argonv1.Meta{Id: name, Name: name}, Spec: &argonv1.UserSpec{Roles: []*argonv1.RoleBinding{{Project: project, Role: role}}}}
	w.must(w.store.Txn().CreateUnchecked(user).Commit(ctx))
	w.must(w.store.Clients.Create(ctx, &argonv1.ClientCertificate{Serial: name, Client: name, UserId: name}))
	w.must(w.view.Sync(ctx))
	return resource.WithCaller(ctx, resource.Caller{Kind: resource.Client, ID: name, Serial: name})
}

func TestCancelMigrationTask(t *testing.T) {
	w := newTaskFixture(t)
	id := w.addRunningMachine("web").GetMeta().GetId()
	_, err := call(t, w.machines.MigrateMachine, &argonv1.MigrateMachineRequest{Name: "web"})
	w.must(err)
	task := w.awaitTask("Live-migrate machine web to b", "running")
	w.must(w.cancelTask(task))
	_, err = w.store.Machines.Update(t.Context(), id, func(m *catalogv1.Machine) error {
		a := m.GetAssignment()
		a.Migration, a.LastMigration = nil, &argonv1.MigrationReport{Id: a.GetMigration().GetId(), Failure: "aborted", Cancelled: a.GetMigration().GetCancel()}
		return nil
	})
	w.must(err)
	w.awaitTask(task.GetDescription(), "canceled")
	wantCode(t, w.cancelTask(task), connect.CodeFailedPrecondition, "already ended")
}

func TestCancelDrainTask(t *testing.T) {
	w := newTaskFixture(t)
	w.addRunningMachine("web")
	_, err := call(t, w.servers.DrainServer, &argonv1.DrainServerRequest{Name: "a", AllowDowntime: true})
	w.must(err)
	w.must(w.cancelTask(w.awaitTask("Drain server a", "running")))
	w.awaitTask("Drain server a", "canceled")
}

func TestCancelTaskOfStalledClient(t *testing.T) {
	w := newTaskFixture(t)
	stream := opened(w.images.ImportImage(t.Context()))
	defer stream.CloseResponse()
	defer stream.CloseRequest()
	w.must(stream.Send(&argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Header_{Header: &argonv1.ImportImageRequest_Header{Name: "os"}}}))
	w.must(w.cancelTask(w.awaitTask("Import image os", "running")))
	w.awaitTask("Import image os", "canceled")
	var err error
	for err == nil {
		_, err = stream.Receive()
	}
	wantCode(t, err, connect.CodeAborted, "canceled by server a")
}

func TestOperationDoesNotNeedItsTask(t *testing.T) {
	w := newTaskFixture(t)
	w.addRunningMachine("web")
	w.must(w.store.SetFull(t.Context(), true))
	_, err := call(t, w.machines.StopMachine, &argonv1.StopMachineRequest{Name: "web"})
	w.must(err)
}

func TestUploadResumes(t *testing.T) {
	w := newTaskFixture(t)
	data := bytes.Repeat([]byte("abc"), 1<<20)
	upload, err := w.createUpload("os", len(data))
	w.must(err)
	chunk, size := uint64(upload.GetChunkBytes()), uint64(len(data))
	write := func(from, to, want uint64) {
		t.Helper()
		res, err := call(t, w.tasks.WriteUpload, &argonv1.WriteUploadRequest{Name: upload.GetTask().GetMeta().GetName(), Offset: from, Data: data[from:to]})
		if err != nil || res.GetOffset() != want {
			t.Fatalf("write %d-%d = %v, %v, want offset %d", from, to, res, err, want)
		}
	}
	write(chunk, size, 0) // after a lost request
	write(0, chunk, chunk)
	write(0, chunk, chunk) // after a lost response
	write(0, 0, chunk)     // after a page reload
	write(chunk, size, size)
	task := w.awaitTask("Upload image os", "succeeded")
	write(chunk, size, size)
	if got := w.view.State().Images.Get(task.GetSubjectId()); got.GetSha256() != fmt.Sprintf("%x", sha256.Sum256(data)) {
		t.Errorf("image = %v", got)
	}
	_, err = w.createUpload("os", 1)
	wantCode(t, err, connect.CodeAlreadyExists, "os")
}

func TestUploadLimitsAndTaskOrder(t *testing.T) {
	w := newTaskFixture(t)
	_, err := w.createUpload("empty", 0)
	wantCode(t, err, connect.CodeInvalidArgument, "size")
	for _, name := range []string{"a", "b", "c", "d"} {
		_, err := w.createUpload(name, 512)
		w.must(err)
	}
	_, err = w.createUpload("e", 512)
	wantCode(t, err, connect.CodeResourceExhausted, "too many uploads")
	var page *argonv1.ListTasksResponse
	for _, want := range []string{"d", "b"} {
		page, err = call(t, w.tasks.ListTasks, &argonv1.ListTasksRequest{PageSize: 2, PageToken: page.GetNextPageToken()})
		if err != nil || page.GetTasks()[0].GetSubjectName() != want {
			t.Fatalf("page = %v, %v, want %s first", page, err, want)
		}
	}
}

func TestTaskAccess(t *testing.T) {
	w := newTaskFixture(t)
	upload, err := w.createUpload("os", 512)
	w.must(err)
	s := tasks.Service{Env: w.api.local.Env(), Recorder: w.api.recorder}
	cancel := &argonv1.CancelTaskRequest{Name: upload.GetTask().GetMeta().GetName()}
	stranger, editor := w.asUser("sam", "red", authz.Admin), w.asUser("eve", "default", authz.Editor)
	if list, err := s.ListTasks(stranger, &argonv1.ListTasksRequest{}); err != nil || len(list.GetTasks()) > 0 {
		t.Errorf("another project lists %v, %v", list, err)
	}
	_, err = s.CancelTask(stranger, cancel)
	resourcetest.WantError(t, err, connect.CodeNotFound, "task")
	_, err = s.CancelTask(w.asUser("otto", "default", authz.Operator), cancel)
	resourcetest.WantError(t, err, connect.CodePermissionDenied, "editor role")
	_, err = s.WriteUpload(editor, &argonv1.WriteUploadRequest{Name: cancel.GetName()})
	resourcetest.WantError(t, err, connect.CodeNotFound, "task")
	_, err = s.CancelTask(editor, cancel)
	w.must(err)
	if task := w.awaitTask("Upload image os", "canceled"); task.GetCanceledBy() != "user eve" {
		t.Errorf("task = %v", task)
	}
}

// The task of an apply ends before the updates that it has started, so each update needs its own task.
func TestApplyRecordsItsUpdatesAsTasks(t *testing.T) {
	w := newTenants(t)
	shop := w.root.in("shop")
	const app = "{kind: app, name: web, spec: {template: {container: {imageId: app, command: [%s]}}}}"
	for _, command := range []string{"old", "new"} {
		shop.ok("Apply", "%s", manifest(fmt.Sprintf(app, command)))
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := w.env.Await(ctx, func(*catalog.State) bool { return shop.ok("ListTasks", "{}").has("Update app web") })
	w.must(err)
}

func TestResponseNamesItsTask(t *testing.T) {
	w := newTaskFixture(t)
	w.addRunningMachine("web")
	ctx, info := connect.NewClientContext(t.Context())
	_, err := w.machines.StopMachine(ctx, &argonv1.StopMachineRequest{Name: "web"})
	w.must(err)
	if got, want := info.ResponseHeader().Get(client.TaskHeader), w.awaitTask("Stop machine web", "running"); got != want.GetMeta().GetName() {
		t.Errorf("got the header %q for %v", got, want)
	}
}

func TestBackupJobIsATask(t *testing.T) {
	w := newBackupSite(t)
	w.shop.ok("CreateVolume", `{"name": "v", "spec": {"sizeBytes": 1048576}}`)
	w.shop.ok("CreateBackup", `{"name": "volume/v"}`)
	list := w.shop.ok("ListTasks", "{}")
	if !list.has("backup job for volume v") {
		t.Fatalf("got %s, want the job", list)
	}
	task := fmt.Sprintf(`{"name": %q}`, list.get("name"))
	w.member("stranger", authz.Admin, "lab").fails("does not exist", "GetTask", "%s", task)
	w.member("viewer", authz.Viewer, "shop").fails("permission_denied", "CancelTask", "%s", task)
	w.shop.ok("CancelTask", "%s", task)
	if job := w.shop.ok("GetBackupJob", "%s", task); !job.has("cancelRequested") {
		t.Errorf("got %s, want a canceled job", job)
	}
}

// After a restore of the catalog, the target of a move may have the only copy.
func TestMoveIsNotCanceledDuringRecovery(t *testing.T) {
	w := newTaskFixture(t)
	v := &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "V", Name: "db"}, Move: &argonv1.VolumeMove{Store: "big"}, Recovery: &catalogv1.VolumeRecovery{},
	}
	task := &argonv1.Task{
		Meta: &argonv1.Meta{Id: "T", Name: "t"}, State: argonv1.TaskState_TASK_STATE_RUNNING, Cancelable: true,
		Procedure: argonv1connect.ResourceServiceUpdateResourceProcedure + "#volume",
		Kind:      catalog.KindVolume, SubjectId: "V", Attempt: "big",
	}
	w.must(w.store.Txn().CreateUnchecked(v).Commit(t.Context()))
	w.must(w.store.Tasks.Create(t.Context(), task))
	if err := w.cancelTask(task); reasonOf(err) != resource.ReasonBusy {
		t.Errorf("got %v, want a refusal", err)
	}
}
