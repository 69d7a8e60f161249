// The signed-in user, and what that user may do.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Reply } from "./api";
import type { SessionInfo } from "./api-types";

export const Session = createContext<Reply<SessionInfo>>(null!);
export const useSession = () => useContext(Session);
export const useMayDescribe = () => useSession().operations.includes("describe");
/** Whether the brokers report traffic, clients and latency to this user. */
export const useMayInspect = () => [useMayDescribe(), useSession().is_corelog].every(Boolean);

/** The sentence that names a missing permission, or `undefined` if the user has it. */
export function lacks(operations: string[], operation: string, resource: string) {
  return operations.includes(operation)
    ? undefined
    : `You need the ${operation} permission on ${resource}.`;
}

export const useClusterDenial = (operation: string) =>
  lacks(useSession().operations, operation, "the cluster");
