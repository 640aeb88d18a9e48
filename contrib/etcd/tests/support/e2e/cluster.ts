/**
 * Starts a cluster of `balsa-etcd` processes.
 *
 * @module
 */
import {
  type ClusterOptions,
  KvCluster,
} from "../../../../../tests/support/e2e/examples/kv/cluster.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { buildServer } from "./program.ts";

/** The server takes the same basic flags as the example, and `--etcd`. */
export class EtcdCluster extends KvCluster {
  /** Reserves ports and a directory. Does not start the members. */
  static override async create(
    options: Pick<ClusterOptions, "flags" | "hasTls" | "programs"> = {},
  ): Promise<EtcdCluster> {
    const { programs = [buildServer()] } = options;
    const ports = {
      raft: await freePorts(3),
      http: await freePorts(3),
      etcd: await freePorts(3),
    };
    return new EtcdCluster(options, { ports, programs });
  }

  override serveArguments(id: number): string[] {
    return [...super.serveArguments(id), "--etcd", this.address(id, "etcd")];
  }
}
