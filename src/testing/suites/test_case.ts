/**
 * The form in which the suites hand their rules to a test runner.
 *
 * @module
 */

/** A test of one rule of a contract. */
export interface TestCase {
  /** The rule. */
  readonly name: string;
  /**
   * Resolves if the implementation follows the rule. Otherwise rejects with an
   * explanation.
   */
  run(): Promise<void>;
}
