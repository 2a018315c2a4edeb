import { AccessService } from "@/gen/argon/v1/access_service_pb";
import { AppService } from "@/gen/argon/v1/app_service_pb";
import { ApplyService } from "@/gen/argon/v1/apply_service_pb";
import { AuthService } from "@/gen/argon/v1/auth_service_pb";
import { BackupService } from "@/gen/argon/v1/backup_service_pb";
import { CheckpointService } from "@/gen/argon/v1/checkpoint_service_pb";
import { ClusterService } from "@/gen/argon/v1/cluster_service_pb";
import { DevicePoolService } from "@/gen/argon/v1/device_pool_pb";
import { EventService } from "@/gen/argon/v1/event_service_pb";
import { ImageService } from "@/gen/argon/v1/image_service_pb";
import { MachineService } from "@/gen/argon/v1/machine_service_pb";
import { MetricsService } from "@/gen/argon/v1/metrics_service_pb";
import { NetworkService } from "@/gen/argon/v1/network_service_pb";
import { NotifierService } from "@/gen/argon/v1/notifier_service_pb";
import { ResourceService } from "@/gen/argon/v1/resource_service_pb";
import { SecretService } from "@/gen/argon/v1/secret_service_pb";
import { ServerService } from "@/gen/argon/v1/server_service_pb";
import { ShareService } from "@/gen/argon/v1/share_service_pb";
import { SnapshotService } from "@/gen/argon/v1/snapshot_service_pb";
import { TaskService } from "@/gen/argon/v1/task_service_pb";
import { VolumeService } from "@/gen/argon/v1/volume_service_pb";
import { WatchService } from "@/gen/argon/v1/watch_service_pb";

/** The descriptors of all RPCs that the console may call, by service. */
export const rpc = {
  access: AccessService.method,
  app: AppService.method,
  apply: ApplyService.method,
  auth: AuthService.method,
  backup: BackupService.method,
  checkpoint: CheckpointService.method,
  cluster: ClusterService.method,
  devicePool: DevicePoolService.method,
  event: EventService.method,
  image: ImageService.method,
  machine: MachineService.method,
  metrics: MetricsService.method,
  network: NetworkService.method,
  notifier: NotifierService.method,
  resource: ResourceService.method,
  secret: SecretService.method,
  server: ServerService.method,
  share: ShareService.method,
  snapshot: SnapshotService.method,
  task: TaskService.method,
  volume: VolumeService.method,
  watch: WatchService.method,
};
