/**
 * Formats sizes for messages.
 *
 * @module
 */

/** Returns, for example, `512 bytes` or `219.3 MiB`. */
export function formatBytes(bytes: number): string {
  const units = ["bytes", "KiB", "MiB", "GiB", "TiB"];
  const unit = bytes < 1024
    ? 0
    : Math.min(units.length - 1, Math.floor(Math.log2(bytes) / 10));
  return `${(bytes / 1024 ** unit).toFixed(unit === 0 ? 0 : 1)} ${units[unit]}`;
}

/** Compares a size with its limit, exactly if rounding would hide the difference. */
export function formatExcess(bytes: number, limit: number): string {
  return formatBytes(bytes) === formatBytes(limit)
    ? `${bytes} bytes, over the limit of ${limit} bytes`
    : `${formatBytes(bytes)}, over the limit of ${formatBytes(limit)}`;
}
