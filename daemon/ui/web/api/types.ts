// The parts of the API's JSON that the UI reads. As in Nomad, an empty list or map may arrive as null.

export type List<T> = T[] | null | undefined;
export type Dict<T> = Record<string, T> | null | undefined;

export interface GroupSummary {
  Queued: number;
  Starting: number;
  Running: number;
  Complete: number;
  Failed: number;
  Lost: number;
  Unknown: number;
}

export interface JobSummary {
  Summary: Dict<GroupSummary>;
  Children: { Pending: number; Running: number; Dead: number } | null;
}

interface JobBase {
  ID: string;
  Name: string;
  Namespace: string;
  ParentID: string;
  Type: string;
  Status: string;
  Stop: boolean;
  Priority: number;
  NodePool: string;
  Datacenters: List<string>;
  SubmitTime: number;
  Version: number;
  JobModifyIndex: number;
}

export interface JobStub extends JobBase {
  Periodic: boolean;
  ParameterizedJob: boolean;
  JobSummary: JobSummary | null;
}

export interface Job extends JobBase {
  Stable: boolean;
  Dispatched: boolean;
  Meta: Dict<string>;
  TaskGroups: List<Group>;
  DependsOn?: List<Dependency>;
  Periodic: { Enabled: boolean; Spec: string; Specs: List<string>; TimeZone: string; ProhibitOverlap: boolean } | null;
  ParameterizedJob: { Payload: string; MetaRequired: List<string>; MetaOptional: List<string> } | null;
  UI: { Description: string; Links: List<{ Label: string; URL?: string; Url?: string }> } | null;
  VersionTag: { Name: string; Description: string } | null;
}

export interface Dependency {
  Name: string;
  Condition: string;
}
export interface DependencyStatus extends Dependency {
  Group: string;
  IsGroup: boolean;
  State: string;
  Description: string;
}

export interface Group {
  Name: string;
  Count: number;
  Tasks: List<Task>;
  DependsOn?: List<Dependency>;
  Scaling: { Min: number; Max: number } | null;
}

export interface Task {
  Name: string;
  Driver: string;
  Config: Dict<unknown>;
  Lifecycle: { Hook: string; Sidecar: boolean } | null;
  Resources: { CPU: number; Cores: number; MemoryMB: number } | null;
  Actions: List<{ Name: string; Command: string; Args: List<string> }>;
}

export interface Submission {
  Source: string;
  Format: string;
  Variables: string;
  VariableFlags: Dict<string>;
}

export interface Explanation {
  Group: string;
  Summary: string;
  Reasons: List<string>;
  Suggestions: List<string>;
}

export interface TaskState {
  State: string;
  Failed: boolean;
  Restarts: number;
  StartedAt: string | null;
  Events: List<{ Type: string; Time: number; DisplayMessage: string; FailsTask: boolean }>;
}

export interface AllocatedResources {
  Tasks: Dict<{ Cpu: { CpuShares: number }; Memory: { MemoryMB: number } }>;
  Shared: { Ports: List<{ Label: string; Value: number; To: number; HostIP: string }> } | null;
}

export interface AllocationStub {
  ID: string;
  Name: string;
  Namespace: string;
  JobID: string;
  JobVersion: number;
  TaskGroup: string;
  NodeID: string;
  NodeName: string;
  ClientStatus: string;
  ClientDescription: string;
  DesiredStatus: string;
  DesiredDescription: string;
  NextAllocation: string;
  CreateIndex: number;
  CreateTime: number;
  ModifyTime: number;
  TaskStates: Dict<TaskState>;
  DeploymentStatus: { Healthy: boolean | null; Canary: boolean } | null;
  AllocatedResources?: AllocatedResources | null;
}

export interface Allocation extends AllocationStub {
  Job: Job | null;
  PreviousAllocation: string;
}

export interface Usage {
  CpuStats: { TotalTicks: number } | null;
  MemoryStats: { RSS: number; Usage: number } | null;
}

export interface HostStats {
  CPUTicksConsumed: number;
  Uptime: number;
  Memory: { Used: number; Total: number } | null;
  AllocDirStats: { Used: number; Size: number } | null;
}

export interface CheckResult {
  ID: string;
  Check: string;
  Service: string;
  Status: string;
  Output: string;
  Timestamp: number;
}
export interface FileInfo {
  Name: string;
  IsDir: boolean;
  Size: number;
  FileMode: string;
  ModTime: string;
}

export interface DeploymentGroup {
  AutoPromote: boolean;
  AutoRevert: boolean;
  Promoted: boolean;
  DesiredCanaries: number;
  DesiredTotal: number;
  PlacedAllocs: number;
  HealthyAllocs: number;
  UnhealthyAllocs: number;
  PlacedCanaries: List<string>;
  RequireProgressBy: string | null;
}

export interface Deployment {
  ID: string;
  JobID: string;
  Namespace: string;
  JobVersion: number;
  Status: string;
  StatusDescription: string;
  CreateIndex: number;
  CreateTime: number;
  TaskGroups: Dict<DeploymentGroup>;
}

export interface PlacementMetrics {
  CoalescedFailures: number;
  NodesEvaluated: number;
  ClassFiltered: Dict<number>;
  ConstraintFiltered: Dict<number>;
  DimensionExhausted: Dict<number>;
}

export interface Evaluation {
  ID: string;
  JobID: string;
  Namespace: string;
  Status: string;
  StatusDescription?: string;
  TriggeredBy: string;
  Priority: number;
  CreateIndex: number;
  CreateTime: number;
  FailedTGAllocs?: Dict<PlacementMetrics>;
  BlockedEval?: string;
  PreviousEval?: string;
  WaitingGroups?: List<string>;
  FailedGroups?: List<string>;
}

export interface FieldDiff {
  Type: string;
  Name: string;
  Old: string;
  New: string;
  Annotations: List<string>;
}

/** A diff of a job, a group, a task or a block in one of them. */
export interface Diff {
  Type: string;
  Name?: string;
  ID?: string;
  Fields: List<FieldDiff>;
  Objects: List<Diff>;
  TaskGroups?: List<Diff>;
  Tasks?: List<Diff>;
  Annotations?: List<string>;
  Updates?: Dict<number>;
}

export interface Plan {
  Diff: Diff | null;
  JobModifyIndex: number;
  Warnings: string;
  FailedTGAllocs: Dict<PlacementMetrics>;
  NextPeriodicLaunch: string | null;
  Dependencies?: List<DependencyStatus>;
  Annotations: { PreemptedAllocs: List<AllocationStub> } | null;
}

export interface NodeStub {
  ID: string;
  Name: string;
  Address?: string;
  Datacenter: string;
  NodeClass: string;
  NodePool: string;
  Status: string;
  StatusDescription: string;
  Drain: boolean;
  SchedulingEligibility: string;
  Version?: string;
  Drivers: Dict<{ Detected: boolean; Healthy: boolean; HealthDescription: string }>;
  NodeResources?: { Cpu: { CpuShares: number }; Memory: { MemoryMB: number } } | null;
  ReservedResources?: { Cpu: { CpuShares: number }; Memory: { MemoryMB: number } } | null;
}

export interface Node extends NodeStub {
  HTTPAddr: string;
  Attributes: Dict<string>;
  Meta: Dict<string>;
  DrainStrategy: { ForceDeadline: string | null; IgnoreSystemJobs: boolean } | null;
  HostVolumes: Dict<{ Path: string; ReadOnly: boolean }>;
  Events: List<{ Message: string; Subsystem: string; Timestamp: string }>;
}

export interface Member {
  Name: string;
  Addr: string;
  Port: number;
  Status: string;
  Tags: Dict<string>;
}
export interface Host {
  ID: string;
  Name: string;
  Address: string;
  Role: string;
  Status: string;
  Datacenter: string;
  Version: string;
}

export interface ServiceInstance {
  ID: string;
  ServiceName: string;
  Namespace: string;
  JobID: string;
  AllocID: string;
  NodeID: string;
  Address: string;
  Port: number;
  Provider: string;
  Status: string;
  Tags: List<string>;
  Checks: List<{ Name: string; Status: string; Output: string }>;
}

interface VolumeBase {
  ID: string;
  Name: string;
  Namespace: string;
  PluginID: string;
  Allocations?: List<AllocationStub>;
}

export interface HostVolume extends VolumeBase {
  State: string;
  NodeID: string;
  CapacityBytes: number;
  HostPath?: string;
}

export interface PluginHealth {
  ControllersHealthy: number;
  ControllersExpected: number;
  NodesHealthy: number;
  NodesExpected: number;
  Provider: string;
}

export interface CsiVolume extends VolumeBase, PluginHealth {
  Schedulable: boolean;
  AccessMode: string;
  AttachmentMode: string;
  ExternalID: string;
  Capacity?: number;
  CurrentReaders?: number;
  CurrentWriters?: number;
  Claims?: List<{ AllocID: string; NodeID: string; JobID: string; Mode: string; Step: string; LastError: string }>;
}

export interface HostVolumeClaim {
  ID: string;
  Namespace: string;
  JobID: string;
  TaskGroupName: string;
  AllocID: string;
  VolumeID: string;
}

export interface PluginInstance {
  AllocID: string;
  Healthy: boolean;
  HealthDescription: string;
}

export interface Plugin extends PluginHealth {
  ID: string;
  Version?: string;
  Controllers?: Dict<PluginInstance>;
  Nodes?: Dict<PluginInstance>;
}

export interface VariableStub {
  Namespace: string;
  Path: string;
  ModifyIndex: number;
  ModifyTime: number;
}
export interface Variable extends VariableStub {
  Items: Dict<string>;
}

export interface Policy {
  Name: string;
  Description: string;
  Rules?: string;
  JobACL?: { Namespace: string; JobID: string } | null;
}
export interface Role {
  ID: string;
  Name: string;
  Description: string;
  Policies: List<{ Name: string }>;
}

export interface Token {
  AccessorID: string;
  SecretID?: string;
  Name: string;
  Type: string;
  Global: boolean;
  Policies: List<string>;
  Roles: List<{ ID: string; Name: string }>;
  CreateTime: string;
  ExpirationTime?: string | null;
}

export interface AuthMethod {
  Name: string;
  Type: string;
  Default: boolean;
}

/** What the current token may do in one namespace. The levels are `write`, `read` or empty. */
export interface Capabilities {
  Enabled: boolean;
  Management: boolean;
  Namespace: List<string>;
  Node: string;
  Agent: string;
  Operator: string;
  Variables?: string;
}

export interface AgentUi {
  ShowCLIHints?: boolean;
  Label?: { Text: string; BackgroundColor: string; TextColor: string } | null;
  Consul?: { BaseUIURL: string } | null;
  Vault?: { BaseUIURL: string } | null;
}
