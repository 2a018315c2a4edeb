package rpc

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops/taskops"
)

type taskHandler struct{ api *API }

func (a *API) tasks() (taskops.Tasks, error) {
	p, err := a.parts()
	return taskops.Tasks{Parts: p, Recorder: a.recorder}, err
}

func (h taskHandler) ListTasks(ctx context.Context, req *argonv1.ListTasksRequest) (*argonv1.ListTasksResponse, error) {
	return unary(ctx, req, h.api.tasks, taskops.Tasks.ListTasks)
}

func (h taskHandler) GetTask(ctx context.Context, req *argonv1.GetTaskRequest) (*argonv1.GetTaskResponse, error) {
	return unary(ctx, req, h.api.tasks, taskops.Tasks.GetTask)
}

func (h taskHandler) CancelTask(ctx context.Context, req *argonv1.CancelTaskRequest) (*argonv1.CancelTaskResponse, error) {
	return unary(ctx, req, h.api.tasks, taskops.Tasks.CancelTask)
}

func (h taskHandler) CreateUpload(ctx context.Context, req *argonv1.CreateUploadRequest) (*argonv1.CreateUploadResponse, error) {
	return unary(ctx, req, h.api.tasks, taskops.Tasks.CreateUpload)
}

func (h taskHandler) WriteUpload(ctx context.Context, req *argonv1.WriteUploadRequest) (*argonv1.WriteUploadResponse, error) {
	return unary(ctx, req, h.api.tasks, taskops.Tasks.WriteUpload)
}
