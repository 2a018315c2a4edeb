package rpc

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/tasks"
)

type taskHandler struct{ api *API }

func (a *API) tasks() (tasks.Service, error) {
	env, err := a.env()
	return tasks.Service{Env: env, Recorder: a.recorder}, err
}

func (h taskHandler) ListTasks(ctx context.Context, req *argonv1.ListTasksRequest) (*argonv1.ListTasksResponse, error) {
	return unary(ctx, req, h.api.tasks, tasks.Service.ListTasks)
}

func (h taskHandler) GetTask(ctx context.Context, req *argonv1.GetTaskRequest) (*argonv1.GetTaskResponse, error) {
	return unary(ctx, req, h.api.tasks, tasks.Service.GetTask)
}

func (h taskHandler) CancelTask(ctx context.Context, req *argonv1.CancelTaskRequest) (*argonv1.CancelTaskResponse, error) {
	return unary(ctx, req, h.api.tasks, tasks.Service.CancelTask)
}

func (h taskHandler) CreateUpload(ctx context.Context, req *argonv1.CreateUploadRequest) (*argonv1.CreateUploadResponse, error) {
	return unary(ctx, req, h.api.tasks, tasks.Service.CreateUpload)
}

func (h taskHandler) WriteUpload(ctx context.Context, req *argonv1.WriteUploadRequest) (*argonv1.WriteUploadResponse, error) {
	return unary(ctx, req, h.api.tasks, tasks.Service.WriteUpload)
}
