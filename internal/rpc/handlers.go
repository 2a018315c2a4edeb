package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/servers"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/support"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// This file maps each RPC to its operation.

// appHandler implements argonv1connect.AppServiceHandler.
type appHandler struct{ api *API }

func (h appHandler) CreateApp(ctx context.Context, req *argonv1.CreateAppRequest) (*argonv1.CreateAppResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.CreateApp)
}

func (h appHandler) ListApps(ctx context.Context, req *argonv1.ListAppsRequest) (*argonv1.ListAppsResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.ListApps)
}

func (h appHandler) GetApp(ctx context.Context, req *argonv1.GetAppRequest) (*argonv1.GetAppResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.GetApp)
}

func (h appHandler) WatchApp(ctx context.Context, req *argonv1.WatchAppRequest, stream *connect.ServerStream[argonv1.WatchAppResponse]) error {
	return serverStream(ctx, req, stream, h.api.apps, apps.Service.WatchApp)
}

func (h appHandler) SetApp(ctx context.Context, req *argonv1.SetAppRequest) (*argonv1.SetAppResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.SetApp)
}

func (h appHandler) RollBackApp(ctx context.Context, req *argonv1.RollBackAppRequest) (*argonv1.RollBackAppResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.RollBackApp)
}

func (h appHandler) StartApp(ctx context.Context, req *argonv1.StartAppRequest) (*argonv1.StartAppResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.StartApp)
}

func (h appHandler) StopApp(ctx context.Context, req *argonv1.StopAppRequest) (*argonv1.StopAppResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.StopApp)
}

func (h appHandler) RestartApp(ctx context.Context, req *argonv1.RestartAppRequest) (*argonv1.RestartAppResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.RestartApp)
}

func (h appHandler) RemoveApp(ctx context.Context, req *argonv1.RemoveAppRequest) (*argonv1.RemoveAppResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.RemoveApp)
}

func (h appHandler) ReadAppLog(ctx context.Context, req *argonv1.ReadAppLogRequest, stream *connect.ServerStream[argonv1.ReadAppLogResponse]) error {
	return serverStream(ctx, req, stream, h.api.apps, apps.Service.ReadAppLog)
}

func (h appHandler) ExecInApp(ctx context.Context, stream *connect.BidiStream[argonv1.ExecInAppRequest, argonv1.ExecInAppResponse]) error {
	return bidiStream(ctx, stream, h.api.apps, apps.Service.ExecInApp)
}

func (h appHandler) SignAppCertificate(ctx context.Context, req *argonv1.SignAppCertificateRequest) (*argonv1.SignAppCertificateResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.SignAppCertificate)
}

func (h appHandler) CreateBus(ctx context.Context, req *argonv1.CreateBusRequest) (*argonv1.CreateBusResponse, error) {
	return unary(ctx, req, h.api.apps, apps.Service.CreateBus)
}

// catalogHandler implements argonv1connect.CatalogServiceHandler.
type catalogHandler struct{ api *API }

func (h catalogHandler) FollowCatalog(ctx context.Context, stream *connect.BidiStream[argonv1.FollowCatalogRequest, argonv1.FollowCatalogResponse]) error {
	return bidiStream(ctx, stream, h.api.catalogFeed, clusters.Catalog.FollowCatalog)
}

// checkpointHandler implements argonv1connect.CheckpointServiceHandler.
type checkpointHandler struct{ api *API }

func (h checkpointHandler) ListCheckpoints(ctx context.Context, req *argonv1.ListCheckpointsRequest) (*argonv1.ListCheckpointsResponse, error) {
	return unary(ctx, req, h.api.checkpoints, machines.Checkpoints.ListCheckpoints)
}

func (h checkpointHandler) GetCheckpoint(ctx context.Context, req *argonv1.GetCheckpointRequest) (*argonv1.GetCheckpointResponse, error) {
	return unary(ctx, req, h.api.checkpoints, machines.Checkpoints.GetCheckpoint)
}

func (h checkpointHandler) RemoveCheckpoint(ctx context.Context, req *argonv1.RemoveCheckpointRequest) (*argonv1.RemoveCheckpointResponse, error) {
	return unary(ctx, req, h.api.checkpoints, machines.Checkpoints.RemoveCheckpoint)
}

// clusterHandler implements argonv1connect.ClusterServiceHandler.
type clusterHandler struct{ api *API }

func (h clusterHandler) Init(ctx context.Context, req *argonv1.InitRequest) (*argonv1.InitResponse, error) {
	return unary(ctx, req, h.api.bootstrap, clusters.Bootstrap.Init)
}

func (h clusterHandler) Join(ctx context.Context, req *argonv1.JoinRequest) (*argonv1.JoinResponse, error) {
	return unary(ctx, req, h.api.bootstrap, clusters.Bootstrap.Join)
}

func (h clusterHandler) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.Admit)
}

func (h clusterHandler) RenewCertificate(ctx context.Context, req *argonv1.RenewCertificateRequest) (*argonv1.RenewCertificateResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.RenewCertificate)
}

func (h clusterHandler) PauseHa(ctx context.Context, req *argonv1.PauseHaRequest) (*argonv1.PauseHaResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.PauseHa)
}

func (h clusterHandler) ResumeHa(ctx context.Context, req *argonv1.ResumeHaRequest) (*argonv1.ResumeHaResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.ResumeHa)
}

func (h clusterHandler) GetHa(ctx context.Context, req *argonv1.GetHaRequest) (*argonv1.GetHaResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.GetHa)
}

func (h clusterHandler) RotateCa(ctx context.Context, req *argonv1.RotateCaRequest) (*argonv1.RotateCaResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.RotateCa)
}

func (h clusterHandler) Status(ctx context.Context, req *argonv1.StatusRequest) (*argonv1.StatusResponse, error) {
	return unary(ctx, req, h.api.bootstrap, clusters.Bootstrap.Status)
}

func (h clusterHandler) CreateToken(ctx context.Context, req *argonv1.CreateTokenRequest) (*argonv1.CreateTokenResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.CreateToken)
}

func (h clusterHandler) ListTokens(ctx context.Context, req *argonv1.ListTokensRequest) (*argonv1.ListTokensResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.ListTokens)
}

func (h clusterHandler) DeleteToken(ctx context.Context, req *argonv1.DeleteTokenRequest) (*argonv1.DeleteTokenResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.DeleteToken)
}

func (h clusterHandler) IssueClientCertificate(ctx context.Context, req *argonv1.IssueClientCertificateRequest) (*argonv1.IssueClientCertificateResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.IssueClientCertificate)
}

func (h clusterHandler) ListClients(ctx context.Context, req *argonv1.ListClientsRequest) (*argonv1.ListClientsResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.ListClients)
}

func (h clusterHandler) RevokeClient(ctx context.Context, req *argonv1.RevokeClientRequest) (*argonv1.RevokeClientResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.RevokeClient)
}

func (h clusterHandler) SetCluster(ctx context.Context, req *argonv1.SetClusterRequest) (*argonv1.SetClusterResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.SetCluster)
}

func (h clusterHandler) SetConsoleCertificate(ctx context.Context, req *argonv1.SetConsoleCertificateRequest) (*argonv1.SetConsoleCertificateResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.SetConsoleCertificate)
}

func (h clusterHandler) ShowBalance(ctx context.Context, req *argonv1.ShowBalanceRequest) (*argonv1.ShowBalanceResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.ShowBalance)
}

func (h clusterHandler) RunBalance(ctx context.Context, req *argonv1.RunBalanceRequest) (*argonv1.RunBalanceResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.RunBalance)
}

func (h clusterHandler) ShutDownCluster(ctx context.Context, req *argonv1.ShutDownClusterRequest) (*argonv1.ShutDownClusterResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.ShutDownCluster)
}

func (h clusterHandler) CancelClusterShutdown(ctx context.Context, req *argonv1.CancelClusterShutdownRequest) (*argonv1.CancelClusterShutdownResponse, error) {
	return unary(ctx, req, h.api.cluster, clusters.Service.CancelClusterShutdown)
}

func (h clusterHandler) BackupCluster(ctx context.Context, req *argonv1.BackupClusterRequest, stream *connect.ServerStream[argonv1.BackupClusterResponse]) error {
	return serverStream(ctx, req, stream, h.api.cluster, clusters.Service.BackupCluster)
}

func (h clusterHandler) CheckUpgrade(ctx context.Context, req *argonv1.CheckUpgradeRequest) (*argonv1.CheckUpgradeResponse, error) {
	return unary(ctx, req, h.api.bootstrap, clusters.Bootstrap.CheckUpgrade)
}

func (h clusterHandler) Simulate(ctx context.Context, req *argonv1.SimulateRequest) (*argonv1.SimulateResponse, error) {
	return unary(ctx, req, h.api.simulator, whatif.Simulator.Simulate)
}

func (h clusterHandler) GetSupportBundle(ctx context.Context, req *argonv1.GetSupportBundleRequest, stream *connect.ServerStream[argonv1.GetSupportBundleResponse]) error {
	return serverStream(ctx, req, stream, h.api.support, support.Collector.GetSupportBundle)
}

// eventHandler implements argonv1connect.EventServiceHandler.
type eventHandler struct{ api *API }

func (h eventHandler) ListEvents(ctx context.Context, req *argonv1.ListEventsRequest) (*argonv1.ListEventsResponse, error) {
	return unary(ctx, req, h.api.events, clusters.Events.ListEvents)
}

func (h eventHandler) WatchEvents(ctx context.Context, req *argonv1.WatchEventsRequest, stream *connect.ServerStream[argonv1.WatchEventsResponse]) error {
	return serverStream(ctx, req, stream, h.api.events, clusters.Events.WatchEvents)
}

// firewallHandler implements argonv1connect.FirewallServiceHandler.
type firewallHandler struct{ api *API }

func (h firewallHandler) CreateFirewallRule(ctx context.Context, req *argonv1.CreateFirewallRuleRequest) (*argonv1.CreateFirewallRuleResponse, error) {
	return unary(ctx, req, h.api.firewall, networks.Firewall.CreateFirewallRule)
}

func (h firewallHandler) ListFirewallRules(ctx context.Context, req *argonv1.ListFirewallRulesRequest) (*argonv1.ListFirewallRulesResponse, error) {
	return unary(ctx, req, h.api.firewall, networks.Firewall.ListFirewallRules)
}

func (h firewallHandler) GetFirewallRule(ctx context.Context, req *argonv1.GetFirewallRuleRequest) (*argonv1.GetFirewallRuleResponse, error) {
	return unary(ctx, req, h.api.firewall, networks.Firewall.GetFirewallRule)
}

func (h firewallHandler) SetFirewallRule(ctx context.Context, req *argonv1.SetFirewallRuleRequest) (*argonv1.SetFirewallRuleResponse, error) {
	return unary(ctx, req, h.api.firewall, networks.Firewall.SetFirewallRule)
}

func (h firewallHandler) RemoveFirewallRule(ctx context.Context, req *argonv1.RemoveFirewallRuleRequest) (*argonv1.RemoveFirewallRuleResponse, error) {
	return unary(ctx, req, h.api.firewall, networks.Firewall.RemoveFirewallRule)
}

// floatingIPHandler implements argonv1connect.FloatingIPServiceHandler.
type floatingIPHandler struct{ api *API }

func (h floatingIPHandler) CreateFloatingIP(ctx context.Context, req *argonv1.CreateFloatingIPRequest) (*argonv1.CreateFloatingIPResponse, error) {
	return unary(ctx, req, h.api.floatingIPs, networks.FloatingIPs.CreateFloatingIP)
}

func (h floatingIPHandler) ListFloatingIPs(ctx context.Context, req *argonv1.ListFloatingIPsRequest) (*argonv1.ListFloatingIPsResponse, error) {
	return unary(ctx, req, h.api.floatingIPs, networks.FloatingIPs.ListFloatingIPs)
}

func (h floatingIPHandler) GetFloatingIP(ctx context.Context, req *argonv1.GetFloatingIPRequest) (*argonv1.GetFloatingIPResponse, error) {
	return unary(ctx, req, h.api.floatingIPs, networks.FloatingIPs.GetFloatingIP)
}

func (h floatingIPHandler) SetFloatingIP(ctx context.Context, req *argonv1.SetFloatingIPRequest) (*argonv1.SetFloatingIPResponse, error) {
	return unary(ctx, req, h.api.floatingIPs, networks.FloatingIPs.SetFloatingIP)
}

func (h floatingIPHandler) RemoveFloatingIP(ctx context.Context, req *argonv1.RemoveFloatingIPRequest) (*argonv1.RemoveFloatingIPResponse, error) {
	return unary(ctx, req, h.api.floatingIPs, networks.FloatingIPs.RemoveFloatingIP)
}

// imageHandler implements argonv1connect.ImageServiceHandler.
type imageHandler struct{ api *API }

func (h imageHandler) ImportImage(ctx context.Context, stream *connect.BidiStream[argonv1.ImportImageRequest, argonv1.ImportImageResponse]) error {
	return bidiStream(ctx, stream, h.api.images, images.Service.ImportImage)
}

func (h imageHandler) ListImages(ctx context.Context, req *argonv1.ListImagesRequest) (*argonv1.ListImagesResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.ListImages)
}

func (h imageHandler) GetImage(ctx context.Context, req *argonv1.GetImageRequest) (*argonv1.GetImageResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.GetImage)
}

func (h imageHandler) SetImage(ctx context.Context, req *argonv1.SetImageRequest) (*argonv1.SetImageResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.SetImage)
}

func (h imageHandler) RemoveImage(ctx context.Context, req *argonv1.RemoveImageRequest) (*argonv1.RemoveImageResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.RemoveImage)
}

func (h imageHandler) FetchImage(ctx context.Context, req *argonv1.FetchImageRequest, stream *connect.ServerStream[argonv1.FetchImageResponse]) error {
	return serverStream(ctx, req, stream, h.api.images, images.Service.FetchImage)
}

func (h imageHandler) CheckImageAccess(ctx context.Context, req *argonv1.CheckImageAccessRequest) (*argonv1.CheckImageAccessResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.CheckImageAccess)
}

func (h imageHandler) CheckXenBoot(ctx context.Context, req *argonv1.CheckXenBootRequest) (*argonv1.CheckXenBootResponse, error) {
	return unary(ctx, req, h.api.images, images.Service.CheckXenBoot)
}

// machineHandler implements argonv1connect.MachineServiceHandler.
type machineHandler struct{ api *API }

func (h machineHandler) CreateMachine(ctx context.Context, req *argonv1.CreateMachineRequest) (*argonv1.CreateMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.CreateMachine)
}

func (h machineHandler) ListMachines(ctx context.Context, req *argonv1.ListMachinesRequest) (*argonv1.ListMachinesResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.ListMachines)
}

func (h machineHandler) GetMachine(ctx context.Context, req *argonv1.GetMachineRequest) (*argonv1.GetMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.GetMachine)
}

func (h machineHandler) WatchMachine(ctx context.Context, req *argonv1.WatchMachineRequest, stream *connect.ServerStream[argonv1.WatchMachineResponse]) error {
	return serverStream(ctx, req, stream, h.api.machines, machines.Service.WatchMachine)
}

func (h machineHandler) StartMachine(ctx context.Context, req *argonv1.StartMachineRequest) (*argonv1.StartMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.StartMachine)
}

func (h machineHandler) StopMachine(ctx context.Context, req *argonv1.StopMachineRequest) (*argonv1.StopMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.StopMachine)
}

func (h machineHandler) RemoveMachine(ctx context.Context, req *argonv1.RemoveMachineRequest) (*argonv1.RemoveMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.RemoveMachine)
}

func (h machineHandler) MigrateMachine(ctx context.Context, req *argonv1.MigrateMachineRequest) (*argonv1.MigrateMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.MigrateMachine)
}

func (h machineHandler) CancelMigration(ctx context.Context, req *argonv1.CancelMigrationRequest) (*argonv1.CancelMigrationResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.CancelMigration)
}

func (h machineHandler) ListMigrationTargets(ctx context.Context, req *argonv1.ListMigrationTargetsRequest) (*argonv1.ListMigrationTargetsResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.ListMigrationTargets)
}

func (h machineHandler) SetCloudInit(ctx context.Context, req *argonv1.SetCloudInitRequest) (*argonv1.SetCloudInitResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.SetCloudInit)
}

func (h machineHandler) SetMachine(ctx context.Context, req *argonv1.SetMachineRequest) (*argonv1.SetMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.SetMachine)
}

func (h machineHandler) PauseMachine(ctx context.Context, req *argonv1.PauseMachineRequest) (*argonv1.PauseMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.PauseMachine)
}

func (h machineHandler) UnpauseMachine(ctx context.Context, req *argonv1.UnpauseMachineRequest) (*argonv1.UnpauseMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.UnpauseMachine)
}

func (h machineHandler) ResetMachine(ctx context.Context, req *argonv1.ResetMachineRequest) (*argonv1.ResetMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.ResetMachine)
}

func (h machineHandler) RestartMachine(ctx context.Context, req *argonv1.RestartMachineRequest) (*argonv1.RestartMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.RestartMachine)
}

func (h machineHandler) CopyMachine(ctx context.Context, req *argonv1.CopyMachineRequest) (*argonv1.CopyMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.CopyMachine)
}

func (h machineHandler) CheckpointMachine(ctx context.Context, req *argonv1.CheckpointMachineRequest) (*argonv1.CheckpointMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.CheckpointMachine)
}

func (h machineHandler) SuspendMachine(ctx context.Context, req *argonv1.SuspendMachineRequest) (*argonv1.SuspendMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.SuspendMachine)
}

func (h machineHandler) ResumeMachine(ctx context.Context, req *argonv1.ResumeMachineRequest) (*argonv1.ResumeMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.ResumeMachine)
}

func (h machineHandler) CloneMachine(ctx context.Context, req *argonv1.CloneMachineRequest) (*argonv1.CloneMachineResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.CloneMachine)
}

func (h machineHandler) Console(ctx context.Context, stream *connect.BidiStream[argonv1.ConsoleRequest, argonv1.ConsoleResponse]) error {
	return bidiStream(ctx, stream, h.api.machines, machines.Service.Console)
}

func (h machineHandler) ReadConsoleLog(ctx context.Context, req *argonv1.ReadConsoleLogRequest) (*argonv1.ReadConsoleLogResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.ReadConsoleLog)
}

func (h machineHandler) Display(ctx context.Context, stream *connect.BidiStream[argonv1.DisplayRequest, argonv1.DisplayResponse]) error {
	return bidiStream(ctx, stream, h.api.machines, machines.Service.Display)
}

func (h machineHandler) Screenshot(ctx context.Context, req *argonv1.ScreenshotRequest, stream *connect.ServerStream[argonv1.ScreenshotResponse]) error {
	return serverStream(ctx, req, stream, h.api.machines, machines.Service.Screenshot)
}

func (h machineHandler) QuiesceMachine(ctx context.Context, req *argonv1.QuiesceMachineRequest, stream *connect.ServerStream[argonv1.QuiesceMachineResponse]) error {
	return serverStream(ctx, req, stream, h.api.machines, machines.Service.QuiesceMachine)
}

func (h machineHandler) ImportMachine(ctx context.Context, stream *connect.BidiStream[argonv1.ImportMachineRequest, argonv1.ImportMachineResponse]) error {
	return bidiStream(ctx, stream, h.api.machines, machines.Service.ImportMachine)
}

func (h machineHandler) ExportMachine(ctx context.Context, req *argonv1.ExportMachineRequest, stream *connect.ServerStream[argonv1.ExportMachineResponse]) error {
	return serverStream(ctx, req, stream, h.api.machines, machines.Service.ExportMachine)
}

func (h machineHandler) CreateMachineFromUrl(ctx context.Context, req *argonv1.CreateMachineFromUrlRequest, stream *connect.ServerStream[argonv1.CreateMachineFromUrlResponse]) error {
	return serverStream(ctx, req, stream, h.api.machines, machines.Service.CreateMachineFromUrl)
}

func (h machineHandler) ConvertMachineDefinition(ctx context.Context, req *argonv1.ConvertMachineDefinitionRequest) (*argonv1.ConvertMachineDefinitionResponse, error) {
	return unary(ctx, req, h.api.machines, machines.Service.ConvertMachineDefinition)
}

// networkHandler implements argonv1connect.NetworkServiceHandler.
type networkHandler struct{ api *API }

func (h networkHandler) CreateNetwork(ctx context.Context, req *argonv1.CreateNetworkRequest) (*argonv1.CreateNetworkResponse, error) {
	return unary(ctx, req, h.api.networks, networks.Service.CreateNetwork)
}

func (h networkHandler) ListNetworks(ctx context.Context, req *argonv1.ListNetworksRequest) (*argonv1.ListNetworksResponse, error) {
	return unary(ctx, req, h.api.networks, networks.Service.ListNetworks)
}

func (h networkHandler) GetNetwork(ctx context.Context, req *argonv1.GetNetworkRequest) (*argonv1.GetNetworkResponse, error) {
	return unary(ctx, req, h.api.networks, networks.Service.GetNetwork)
}

func (h networkHandler) SetNetwork(ctx context.Context, req *argonv1.SetNetworkRequest) (*argonv1.SetNetworkResponse, error) {
	return unary(ctx, req, h.api.networks, networks.Service.SetNetwork)
}

func (h networkHandler) RemoveNetwork(ctx context.Context, req *argonv1.RemoveNetworkRequest) (*argonv1.RemoveNetworkResponse, error) {
	return unary(ctx, req, h.api.networks, networks.Service.RemoveNetwork)
}

func (h networkHandler) TraceNetwork(ctx context.Context, req *argonv1.TraceNetworkRequest) (*argonv1.TraceNetworkResponse, error) {
	return unary(ctx, req, h.api.networks, networks.Service.TraceNetwork)
}

// resourceHandler implements argonv1connect.ResourceServiceHandler.
type resourceHandler struct{ api *API }

func (h resourceHandler) PlanApply(ctx context.Context, req *argonv1.PlanApplyRequest) (*argonv1.PlanApplyResponse, error) {
	return unary(ctx, req, h.api.resources, apply.Service.PlanApply)
}

func (h resourceHandler) Apply(ctx context.Context, req *argonv1.ApplyRequest, stream *connect.ServerStream[argonv1.ApplyResponse]) error {
	return serverStream(ctx, req, stream, h.api.resources, apply.Service.Apply)
}

func (h resourceHandler) Prune(ctx context.Context, req *argonv1.PruneRequest) (*argonv1.PruneResponse, error) {
	return unary(ctx, req, h.api.resources, apply.Service.Prune)
}

func (h resourceHandler) ConvertCompose(ctx context.Context, req *argonv1.ConvertComposeRequest) (*argonv1.ConvertComposeResponse, error) {
	return unary(ctx, req, func() (compose.Uploads, error) { return h.api.compose, nil }, compose.Uploads.Convert)
}

func (h resourceHandler) ListResources(ctx context.Context, req *argonv1.ListResourcesRequest) (*argonv1.ListResourcesResponse, error) {
	return unary(ctx, req, h.api.resources, apply.Service.ListResources)
}

func (h resourceHandler) WatchResources(ctx context.Context, req *argonv1.WatchResourcesRequest, stream *connect.ServerStream[argonv1.WatchResourcesResponse]) error {
	return serverStream(ctx, req, stream, h.api.resources, apply.Service.WatchResources)
}

// secretHandler implements argonv1connect.SecretServiceHandler.
type secretHandler struct{ api *API }

func (h secretHandler) SetSecret(ctx context.Context, req *argonv1.SetSecretRequest) (*argonv1.SetSecretResponse, error) {
	return unary(ctx, req, h.api.secrets, secrets.Service.SetSecret)
}

func (h secretHandler) ListSecrets(ctx context.Context, req *argonv1.ListSecretsRequest) (*argonv1.ListSecretsResponse, error) {
	return unary(ctx, req, h.api.secrets, secrets.Service.ListSecrets)
}

func (h secretHandler) RemoveSecret(ctx context.Context, req *argonv1.RemoveSecretRequest) (*argonv1.RemoveSecretResponse, error) {
	return unary(ctx, req, h.api.secrets, secrets.Service.RemoveSecret)
}

func (h secretHandler) RotateSecretKey(ctx context.Context, req *argonv1.RotateSecretKeyRequest, stream *connect.ServerStream[argonv1.RotateSecretKeyResponse]) error {
	return serverStream(ctx, req, stream, h.api.secrets, secrets.Service.RotateSecretKey)
}

func (h secretHandler) FetchSecretKey(ctx context.Context, req *argonv1.FetchSecretKeyRequest) (*argonv1.FetchSecretKeyResponse, error) {
	return unary(ctx, req, h.api.secrets, secrets.Service.FetchSecretKey)
}

func (h secretHandler) FetchSecretValue(ctx context.Context, req *argonv1.FetchSecretValueRequest) (*argonv1.FetchSecretValueResponse, error) {
	return unary(ctx, req, h.api.secrets, secrets.Service.FetchSecretValue)
}

// serverHandler implements argonv1connect.ServerServiceHandler.
type serverHandler struct{ api *API }

func (h serverHandler) ListServers(ctx context.Context, req *argonv1.ListServersRequest) (*argonv1.ListServersResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.ListServers)
}

func (h serverHandler) GetServer(ctx context.Context, req *argonv1.GetServerRequest) (*argonv1.GetServerResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.GetServer)
}

func (h serverHandler) RemoveServer(ctx context.Context, req *argonv1.RemoveServerRequest) (*argonv1.RemoveServerResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.RemoveServer)
}

func (h serverHandler) DrainServer(ctx context.Context, req *argonv1.DrainServerRequest) (*argonv1.DrainServerResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.DrainServer)
}

func (h serverHandler) ActivateServer(ctx context.Context, req *argonv1.ActivateServerRequest) (*argonv1.ActivateServerResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.ActivateServer)
}

func (h serverHandler) ConfirmServerOff(ctx context.Context, req *argonv1.ConfirmServerOffRequest) (*argonv1.ConfirmServerOffResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.ConfirmServerOff)
}

func (h serverHandler) SetServer(ctx context.Context, req *argonv1.SetServerRequest) (*argonv1.SetServerResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.SetServer)
}

func (h serverHandler) SetServerRoles(ctx context.Context, req *argonv1.SetServerRolesRequest) (*argonv1.SetServerRolesResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.SetServerRoles)
}

func (h serverHandler) DiscoverServers(ctx context.Context, req *argonv1.DiscoverServersRequest) (*argonv1.DiscoverServersResponse, error) {
	return unary(ctx, req, h.api.host, servers.Host.DiscoverServers)
}

func (h serverHandler) Introduce(ctx context.Context, req *argonv1.IntroduceRequest) (*argonv1.IntroduceResponse, error) {
	return unary(ctx, req, h.api.host, servers.Host.Introduce)
}

func (h serverHandler) ReadLog(ctx context.Context, req *argonv1.ReadLogRequest, stream *connect.ServerStream[argonv1.ReadLogResponse]) error {
	return serverStream(ctx, req, stream, h.api.host, servers.Host.ReadLog)
}

func (h serverHandler) Diagnose(ctx context.Context, req *argonv1.DiagnoseRequest, stream *connect.ServerStream[argonv1.DiagnoseResponse]) error {
	return serverStream(ctx, req, stream, h.api.host, servers.Host.Diagnose)
}

func (h serverHandler) FindRoute(ctx context.Context, req *argonv1.FindRouteRequest) (*argonv1.FindRouteResponse, error) {
	return unary(ctx, req, h.api.networks, networks.Service.FindRoute)
}

func (h serverHandler) GetNicCounters(ctx context.Context, req *argonv1.GetNicCountersRequest) (*argonv1.GetNicCountersResponse, error) {
	return unary(ctx, req, h.api.networks, networks.Service.GetNicCounters)
}

func (h serverHandler) AddDisk(ctx context.Context, req *argonv1.AddDiskRequest) (*argonv1.AddDiskResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.AddDisk)
}

func (h serverHandler) SetDisk(ctx context.Context, req *argonv1.SetDiskRequest) (*argonv1.SetDiskResponse, error) {
	return unary(ctx, req, h.api.servers, servers.Service.SetDisk)
}

// snapshotHandler implements argonv1connect.SnapshotServiceHandler.
type snapshotHandler struct{ api *API }

func (h snapshotHandler) CreateSnapshot(ctx context.Context, req *argonv1.CreateSnapshotRequest) (*argonv1.CreateSnapshotResponse, error) {
	return unary(ctx, req, h.api.snapshots, volumes.Snapshots.CreateSnapshot)
}

func (h snapshotHandler) ListSnapshots(ctx context.Context, req *argonv1.ListSnapshotsRequest) (*argonv1.ListSnapshotsResponse, error) {
	return unary(ctx, req, h.api.snapshots, volumes.Snapshots.ListSnapshots)
}

func (h snapshotHandler) GetSnapshot(ctx context.Context, req *argonv1.GetSnapshotRequest) (*argonv1.GetSnapshotResponse, error) {
	return unary(ctx, req, h.api.snapshots, volumes.Snapshots.GetSnapshot)
}

func (h snapshotHandler) RemoveSnapshot(ctx context.Context, req *argonv1.RemoveSnapshotRequest) (*argonv1.RemoveSnapshotResponse, error) {
	return unary(ctx, req, h.api.snapshots, volumes.Snapshots.RemoveSnapshot)
}

func (h snapshotHandler) RollBack(ctx context.Context, req *argonv1.RollBackRequest) (*argonv1.RollBackResponse, error) {
	return unary(ctx, req, h.api.snapshots, volumes.Snapshots.RollBack)
}

// volumeHandler implements argonv1connect.VolumeServiceHandler.
type volumeHandler struct{ api *API }

func (h volumeHandler) CreateVolume(ctx context.Context, req *argonv1.CreateVolumeRequest) (*argonv1.CreateVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.CreateVolume)
}

func (h volumeHandler) ListVolumes(ctx context.Context, req *argonv1.ListVolumesRequest) (*argonv1.ListVolumesResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.ListVolumes)
}

func (h volumeHandler) GetVolume(ctx context.Context, req *argonv1.GetVolumeRequest) (*argonv1.GetVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.GetVolume)
}

func (h volumeHandler) WatchVolume(ctx context.Context, req *argonv1.WatchVolumeRequest, stream *connect.ServerStream[argonv1.WatchVolumeResponse]) error {
	return serverStream(ctx, req, stream, h.api.volumes, volumes.Service.WatchVolume)
}

func (h volumeHandler) RemoveVolume(ctx context.Context, req *argonv1.RemoveVolumeRequest) (*argonv1.RemoveVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.RemoveVolume)
}

func (h volumeHandler) ConnectVolume(ctx context.Context, req *argonv1.ConnectVolumeRequest, stream *connect.ServerStream[argonv1.ConnectVolumeResponse]) error {
	return serverStream(ctx, req, stream, h.api.volumes, volumes.Service.ConnectVolume)
}

func (h volumeHandler) PromoteReplica(ctx context.Context, req *argonv1.PromoteReplicaRequest) (*argonv1.PromoteReplicaResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.PromoteReplica)
}

func (h volumeHandler) ResizeVolume(ctx context.Context, req *argonv1.ResizeVolumeRequest) (*argonv1.ResizeVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.ResizeVolume)
}

func (h volumeHandler) SetVolume(ctx context.Context, req *argonv1.SetVolumeRequest) (*argonv1.SetVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.SetVolume)
}

func (h volumeHandler) CloneVolume(ctx context.Context, req *argonv1.CloneVolumeRequest) (*argonv1.CloneVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.CloneVolume)
}

func (h volumeHandler) FlattenVolume(ctx context.Context, req *argonv1.FlattenVolumeRequest) (*argonv1.FlattenVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.FlattenVolume)
}

func (h volumeHandler) TrustVolume(ctx context.Context, req *argonv1.TrustVolumeRequest) (*argonv1.TrustVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.TrustVolume)
}

func (h volumeHandler) ScrubVolume(ctx context.Context, req *argonv1.ScrubVolumeRequest) (*argonv1.ScrubVolumeResponse, error) {
	return unary(ctx, req, h.api.volumes, volumes.Service.ScrubVolume)
}

func (h volumeHandler) ExportVolume(ctx context.Context, req *argonv1.ExportVolumeRequest, stream *connect.ServerStream[argonv1.ExportVolumeResponse]) error {
	return serverStream(ctx, req, stream, h.api.volumes, volumes.Service.ExportVolume)
}

func (h volumeHandler) ImportVolume(ctx context.Context, stream *connect.BidiStream[argonv1.ImportVolumeRequest, argonv1.ImportVolumeResponse]) error {
	return bidiStream(ctx, stream, h.api.volumes, volumes.Service.ImportVolume)
}

// shareHandler implements argonv1connect.ShareServiceHandler.
type shareHandler struct{ api *API }

func (h shareHandler) CreateShare(ctx context.Context, req *argonv1.CreateShareRequest) (*argonv1.CreateShareResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.CreateShare)
}

func (h shareHandler) ListShares(ctx context.Context, req *argonv1.ListSharesRequest) (*argonv1.ListSharesResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.ListShares)
}

func (h shareHandler) GetShare(ctx context.Context, req *argonv1.GetShareRequest) (*argonv1.GetShareResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.GetShare)
}

func (h shareHandler) SetShare(ctx context.Context, req *argonv1.SetShareRequest) (*argonv1.SetShareResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.SetShare)
}

func (h shareHandler) CreateShareSnapshot(ctx context.Context, req *argonv1.CreateShareSnapshotRequest) (*argonv1.CreateShareSnapshotResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.CreateShareSnapshot)
}

func (h shareHandler) RemoveShareSnapshot(ctx context.Context, req *argonv1.RemoveShareSnapshotRequest) (*argonv1.RemoveShareSnapshotResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.RemoveShareSnapshot)
}

func (h shareHandler) MountShare(ctx context.Context, req *argonv1.MountShareRequest) (*argonv1.MountShareResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.MountShare)
}

func (h shareHandler) UnmountShare(ctx context.Context, req *argonv1.UnmountShareRequest) (*argonv1.UnmountShareResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.UnmountShare)
}

func (h shareHandler) RemoveShare(ctx context.Context, req *argonv1.RemoveShareRequest) (*argonv1.RemoveShareResponse, error) {
	return unary(ctx, req, h.api.shares, shares.Service.RemoveShare)
}
