/** The entry point of the workers that `withDurableObject` runs. */

interface Environment {
  readonly MEMBER: {
    idFromName(name: string): unknown;
    get(id: unknown): { fetch(request: Request): Promise<Response> };
  };
}

/** Passes every request to the same object. */
const worker = {
  fetch(request: Request, environment: Environment): Promise<Response> {
    const { MEMBER } = environment;
    return MEMBER.get(MEMBER.idFromName("one")).fetch(request);
  },
};

export default worker;
